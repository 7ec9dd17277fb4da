"""libvirt drivers for tests, with the Python module from packages that are unpacked and not installed."""

from __future__ import annotations

import ctypes
import hashlib
import json
import shutil
import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from fleet.hypervisor.contract import DiskMoveSpec
from fleet.hypervisor.images.cache import ImageCache
from fleet.hypervisor.libvirt.connection import import_libvirt
from fleet.hypervisor.libvirt.driver import LibvirtHypervisor
from fleet.model.config.machine_config import NodeKeys
from fleet.model.disks import DEFAULT_POOL, ROOT, Disk
from fleet.model.image import Image, ImageFile, ImageFormat
from fleet.model.networks.network import parse_networks
from fleet.model.storage.pool_setting import Location, PoolLocation
from fleet.storage.directory.folders import PoolMarker
from fleet.storage.pools import Pools
from tests.hypervisor.conftest import TinyImage

LIBRARIES = ("nl-", "ssh", "yajl", "tirpc", "numa", "virt")
TEST_DRIVER = "test:///default"

_loaded_names: set[str] = set()


def load_binding(packages: Path) -> Any:
    """Return the module `libvirt`; from now on `import_libvirt` finds it in this process too."""
    paths = [path for name in LIBRARIES for path in packages.glob(f"root/usr/lib/*/lib{name}*.so.*")]
    # The linker reuses loaded libraries, so load dependencies first.
    while paths:
        left = [path for path in paths if not _loads(path)]
        if len(left) == len(paths):
            break
        paths = left
    return import_libvirt(packages / "root/usr/lib/python3/dist-packages")[0]


def open_driver(
    uri: str,
    folder: Path,
    *,
    networks: str = "user=user",
    migration_uri: str = "",
    shared: Path | None = None,
    ceph: Mapping[str, Any] | None = None,
    **pools: Location,
) -> LibvirtHypervisor:
    """Return a driver that keeps guests and images in `folder`, which QEMU has to reach under the same path."""
    images = ImageCache(folder / "images", api_urls=(), token=str, reservation_bytes=0)
    default = PoolLocation(str((shared or folder) / "guests"), "nfs" if shared else "")
    keys = NodeKeys(**{key.lower(): value for key, value in ceph.items()}) if ceph else None
    return LibvirtHypervisor(
        uri,
        pools=Pools({DEFAULT_POOL: default, **pools}, notes=str(folder), keys=keys),
        networks=parse_networks(networks),
        images=images,
        migration_uri=migration_uri,
        firmware_descriptors=(folder / "firmware",),
        **_tpm_options(uri),
    )


def _tpm_options(uri: str) -> dict[str, Any]:
    """A worker inside an embedded host finds the folder by its environment, which this process lacks."""
    state, socket, _ = uri.partition("/session?socket=")[2].partition("/run/libvirt/")
    if not socket:
        return {}
    from fleet.hypervisor.libvirt.boot import tpm_files, tpm_folder

    return {"tpm_files": tpm_files.TpmFiles(tpm_folder.TpmFolder(Path(state, "etc/libvirt/qemu/swtpm")))}


def marked_pool(folder: Path, storage: str = "") -> PoolLocation:
    """Make a further pool that has the name of its folder."""
    folder.mkdir(parents=True, exist_ok=True)
    PoolMarker(folder.name, fixed_size_gb=100).write(folder)
    return PoolLocation(str(folder), storage)


@contextmanager
def watching_variables(driver: LibvirtHypervisor) -> Iterator[None]:
    stop = threading.Event()
    thread = threading.Thread(target=driver.watch_variables, args=(stop,))
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


def move_root(driver: LibvirtHypervisor, uuid: str, pool: str, size_gb: int = 1) -> None:
    previous = driver.settle_disk_move(uuid, ROOT)
    assert previous is not None
    driver.move_disk(DiskMoveSpec(uuid=uuid, disk=Disk(ROOT, size_gb, pool)))
    assert driver.settle_disk_move(uuid, ROOT) == pool
    driver.confirm_disk_move(uuid, ROOT, pool)
    driver.discard_spare(uuid, ROOT, previous)


def put_tiny(image: TinyImage, folder: Path) -> Image:
    """Put an image into the cache of drivers that have this folder, as if it had been downloaded."""
    files = []
    for path, suffix in ((image.kernel, "kernel"), (image.initramfs, "initrd")):
        content = path.read_bytes()
        digest = hashlib.sha256(content).hexdigest()
        (folder / "images").mkdir(exist_ok=True)
        shutil.copyfile(path, folder / "images" / f"{digest}.{suffix}")
        files.append(ImageFile(digest, len(content)))
    kernel, initrd = files
    return Image(
        id="tiny", name="tiny", format=ImageFormat.KERNEL, arch="x86_64", min_disk_gb=0, file=kernel, initrd=initrd
    )


def put_firmware(packages: Path, folder: Path, descriptor: str = "60-edk2-x86_64.json") -> None:
    """Give drivers that have this folder the packages' UEFI firmware, at a path of their own."""
    root = packages / "root"
    if not (root / "usr/share/qemu/firmware" / descriptor).exists():  # it is installed, so it was not unpacked
        root = Path("/")
    described = json.loads((root / "usr/share/qemu/firmware" / descriptor).read_text())
    (folder / "firmware").mkdir(parents=True, exist_ok=True)
    for part in ("executable", "nvram-template"):
        file = described["mapping"][part]
        file["filename"] = shutil.copy(root / file["filename"].lstrip("/"), folder / "firmware")
    (folder / "firmware" / descriptor).write_text(json.dumps(described))


def put_both_firmwares(packages: Path, folder: Path) -> None:
    """`put_firmware`, with and without Secure Boot."""
    put_firmware(packages, folder)
    put_firmware(packages, folder, "40-edk2-x86_64-secure-enrolled.json")


def remove_domains(connection: Any) -> None:
    """Remove all domains of a host, also those that fleet did not make."""
    for domain in connection.listAllDomains():
        persistent = domain.isPersistent()
        if domain.isActive():
            domain.destroy()
        if persistent:
            domain.undefineFlags(
                0 if connection.getType() == "TEST" else import_libvirt()[0].VIR_DOMAIN_UNDEFINE_KEEP_NVRAM
            )


def _loads(path: Path) -> bool:
    """The packages with Ceph have the same libraries. A second copy of libnl would crash the process at its exit."""
    if path.name in _loaded_names:
        return True
    try:
        ctypes.CDLL(str(path), ctypes.RTLD_GLOBAL)
    except OSError:
        return False
    _loaded_names.add(path.name)
    return True

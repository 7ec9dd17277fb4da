"""The files in a guest's folder: its disks and its cloud-init seed."""

import io
import os
import re
import shutil
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any, Final
from uuid import uuid4

import pycdlib.headervd
import pycdlib.pycdlib
import yaml

from fleet.hypervisor.console_log import CONSOLE_LOG
from fleet.hypervisor.contract import DomainSpec, file_errors, refused, unfit_request
from fleet.hypervisor.disk_xml import DiskFile
from fleet.hypervisor.domain_xml import GuestFiles
from fleet.hypervisor.empty_qcow2 import write_empty_qcow2
from fleet.hypervisor.file_presence import files_in, is_present
from fleet.hypervisor.image_cache import CachedFiles
from fleet.hypervisor.image_file import GIB, QCOW2_HEADER, QCOW2_MAGIC, Qcow2Header
from fleet.hypervisor.network_config import interface_settings, macs_of
from fleet.model.interfaces import Interface

HOST_NAME_CHARACTERS_MAX: Final = 63
SEED_FILE: Final = "seed.iso"
OWN_DISK: Final = "disk.own.qcow2"  # from a snapshot; it has no base
_OVERLAY: Final = "disk.qcow2"
_EMPTY_DISK: Final = "disk.raw"
IMAGE_DISKS: Final = (_OVERLAY, _EMPTY_DISK)
_yaml: Callable[..., Any] = partial(yaml.safe_dump, sort_keys=False, width=float("inf"), encoding="utf-8")

# pycdlib writes timestamps, but a seed must be byte-identical on every node.
for _module in (pycdlib.headervd, pycdlib.pycdlib):
    vars(_module)["time"] = SimpleNamespace(time=lambda: 0.0)


def write_guest_files(folder: Path, spec: DomainSpec, image: CachedFiles) -> GuestFiles:
    """Write the disk and the seed. Files of an earlier attempt stay, because its guest may be running."""
    size = spec.disk_gb * GIB
    base = image.disk
    disk = folder / _disk_name(spec, base)
    console = folder / CONSOLE_LOG
    content = seed(
        uuid=spec.uuid,
        name=spec.host_name or spec.name,
        ssh_keys=spec.ssh_keys,
        user_data=spec.user_data,
        mac_addresses=macs_of(spec),
        interfaces=spec.interfaces,
        gateway_routes=spec.gateway_routes,
    )
    with file_errors(f"the disks of {spec.name} cannot be written"):
        folder.mkdir(parents=True, exist_ok=True)
        folder.chmod(0o711)  # QEMU runs as another user
        if base is not None:
            with base.open("rb") as file:
                header = Qcow2Header.parse(file.read(QCOW2_HEADER.size))
            image_gb = (header.disk_bytes if header.magic == QCOW2_MAGIC else base.stat().st_size) / GIB
            if spec.disk_gb < image_gb:
                problem = f"a disk of {spec.disk_gb} GiB is too small for its image, which has {image_gb:.1f} GiB"
                raise unfit_request(problem)
        if disk.name == _EMPTY_DISK:
            _write_once(disk, lambda path: os.truncate(path, size))
        else:
            _write_once(disk, lambda path: write_empty_qcow2(path, size, base))
        _write_once(folder / SEED_FILE, lambda path: path.write_bytes(content))
        with suppress(FileExistsError):  # libvirt would create a log that only root can read
            console.touch(exist_ok=False)
    direct_io = False
    with suppress(OSError):  # tmpfs may not support it
        for path in filter(None, (console, base)):  # a disk that was in use may belong to QEMU or root
            os.close(os.open(path, os.O_RDONLY | os.O_DIRECT))
        direct_io = True
    return GuestFiles(
        disks=(DiskFile(path=disk, base=base, direct_io=direct_io),),
        seed=folder / SEED_FILE,
        console=console,
        kernel=image.kernel,
        initrd=image.initrd,
    )


def _disk_name(spec: DomainSpec, base: Path | None) -> str:
    if spec.own_disk:
        return OWN_DISK
    return _EMPTY_DISK if base is None else _OVERLAY


def for_present_disk(folder: Path, spec: DomainSpec) -> DomainSpec:
    """Adapt `spec` to the disk in the folder. The ledger may not have heard of the end of a restore.

    Only a restore that was killed leaves both kinds of disk. The ledger then knows which of them the guest has used.
    """
    with file_errors("the guest's folder cannot be used"):
        names = {path.name for path in files_in(folder, "disk.*")}
    if spec.own_disk and OWN_DISK not in names:
        raise refused(f"the disk of {spec.name} comes from a snapshot and is not on this node")
    if names == {OWN_DISK}:
        return replace(spec, own_disk=True, own_firmware=spec.firmware)
    return spec


def remove_outdated_disks(folder: Path, spec: DomainSpec) -> None:
    """Prepare for a copy of the guest. A copy skips what the source has never written, so it needs an empty target.

    An old overlay of the same image may stay: all that it holds, the source has written too.
    """
    names = (OWN_DISK, *IMAGE_DISKS) if spec.own_disk else (OWN_DISK,)
    with file_errors("the guest's folder cannot be used"):
        for name in names:
            (folder / name).unlink(missing_ok=True)


def require_room(folder: Path, size_bytes: int, reserved_bytes: int, content: str) -> None:
    """Refuse a file that would use the reserved disk space. The folder may be missing, or closed to this user."""
    visible = next(path for path in (folder, *folder.parents) if os.access(path, os.F_OK))
    if shutil.disk_usage(visible).free - reserved_bytes < size_bytes:
        raise refused(f"the node's disk has no room for {content} ({-(-size_bytes // 2**20)} MiB)")


def _write_once(path: Path, write: Callable[[Path], object]) -> None:
    """Create a file atomically, unless it exists."""
    if not is_present(path):
        draft = path.with_name(f"{uuid4()}.new")
        draft.touch()
        write(draft)
        with suppress(FileExistsError):
            os.link(draft, path)
        draft.unlink()


def seed(
    *,
    uuid: str,
    name: str,
    ssh_keys: Sequence[str],
    user_data: str,
    mac_addresses: Sequence[str],
    interfaces: Sequence[Interface] = (),
    gateway_routes: bool = False,
) -> bytes:
    """Return a NoCloud disk image. cloud-init sets the guest up again if `uuid` changes.

    Without `interfaces` it is of version 1. No version may change its bytes: a guest that moves gets its seed anew.
    """
    meta: dict[str, Any] = {"instance-id": uuid, "local-hostname": host_name(name)}
    if ssh_keys:
        meta["public-keys"] = list(ssh_keys)
    files = {
        "meta-data": _yaml(meta),
        "user-data": (user_data or "#cloud-config\n").encode(),
        # The default user differs between distributions, so the keys also work for root. User data can override this.
        "vendor-data": b"#cloud-config\ndisable_root: false\n",
    }
    if mac_addresses:
        # Without it cloud-init configures one interface, and an image with ifupdown waits 5 min for DHCPv6.
        ethernets = {
            f"eth{index}": {
                "match": {"macaddress": address},
                "set-name": f"eth{index}",  # only netplan finds an interface without it
                "dhcp4": True,
                "optional": index > 0,
            }
            for index, address in enumerate(mac_addresses)
        }
        for index, interface in enumerate(interfaces):
            ethernets[f"eth{index}"] |= interface_settings(interface, index, gateway_routes=gateway_routes)
        files["network-config"] = _yaml({"version": 2, "ethernets": ethernets})
    disk = pycdlib.PyCdlib()
    disk.new(vol_ident="cidata", joliet=3, rock_ridge="1.09")
    for number, (file, content) in enumerate(files.items()):
        short = f"/FILE{number}.;1"
        disk.add_fp(io.BytesIO(content), len(content), short, rr_name=file, joliet_path=f"/{file}")
    image = io.BytesIO()
    disk.write_fp(image)
    disk.close()
    return image.getvalue()


def host_name(name: str) -> str:
    return re.sub(r"[^a-z0-9]+", "-", name.lower())[:HOST_NAME_CHARACTERS_MAX].strip("-") or "instance"

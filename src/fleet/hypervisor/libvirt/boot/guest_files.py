"""The files in a guest's folder: its disks and its cloud-init seed."""

import io
import os
import re
import shutil
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any, Final

import pycdlib.headervd
import pycdlib.pycdlib
import yaml

from fleet.hypervisor.contract import DomainSpec
from fleet.hypervisor.images.cache import CachedFiles
from fleet.hypervisor.libvirt.boot.network_config import interface_settings, macs_of
from fleet.hypervisor.libvirt.guest.console_log import CONSOLE_LOG
from fleet.hypervisor.libvirt.xml.disks import DATA_TARGETS, ROOT_TARGET, DiskFile
from fleet.hypervisor.libvirt.xml.domain import GuestFiles
from fleet.model.disks import DEFAULT_POOL, ROOT
from fleet.model.driver_errors import file_errors, refused, unfit_request
from fleet.model.interfaces import Interface
from fleet.model.units import GIB
from fleet.storage.directory.disk_files import (
    OWN_DISK,
    allows_direct_io,
    files_of,
    path_for,
    virtual_bytes,
    write_blank,
    write_once,
)

HOST_NAME_CHARACTERS_MAX: Final = 63
SEED_FILE: Final = "seed.iso"
_yaml: Callable[..., Any] = partial(yaml.safe_dump, sort_keys=False, width=float("inf"), encoding="utf-8")

# pycdlib writes timestamps, but a seed must be byte-identical on every node.
for _module in (pycdlib.headervd, pycdlib.pycdlib):
    vars(_module)["time"] = SimpleNamespace(time=lambda: 0.0)


def write_guest_files(folders: Mapping[str, Path], spec: DomainSpec, image: CachedFiles) -> GuestFiles:
    """Write the disks and the seed. `folders` are the guest's, by pool. Files of an earlier attempt stay."""
    disks = write_disks(folders, spec, image)
    folder = folders[DEFAULT_POOL]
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
        write_once(folder / SEED_FILE, lambda path: path.write_bytes(content))
        with suppress(FileExistsError):  # libvirt would create a log that only root can read
            console.touch(exist_ok=False)
    return GuestFiles(
        disks=disks,
        seed=folder / SEED_FILE,
        console=console,
        kernel=image.kernel,
        initrd=image.initrd,
    )


def write_disks(folders: Mapping[str, Path], spec: DomainSpec, image: CachedFiles) -> tuple[DiskFile, ...]:
    """Give each disk in these pools a blank file, unless it has one."""
    files = []
    with file_errors(f"the disks of {spec.name} cannot be written"):
        for disk, target in zip(spec.disks, (ROOT_TARGET, *DATA_TARGETS), strict=False):
            if disk.pool not in folders:
                continue
            base = image.disk if disk.name == ROOT else None
            image_gb = 0 if base is None else virtual_bytes(base) / GIB
            if disk.size_gb < image_gb:
                problem = f"a disk of {disk.size_gb} GiB is too small for its image, which has {image_gb:.1f} GiB"
                raise unfit_request(problem)
            path = path_for(folders[disk.pool], disk.name, own_disk=spec.own_disk, base=base)
            write_blank(path, disk.size_gb, base)
            direct_io = all(map(allows_direct_io, filter(None, (path, base))))
            files.append(
                DiskFile(name=disk.name, pool=disk.pool, path=path, target=target, base=base, direct_io=direct_io)
            )
    return tuple(files)


def for_present_disk(folder: Path, spec: DomainSpec) -> DomainSpec:
    """Adapt `spec` to the disk in the folder. The ledger may not have heard of the end of a restore.

    Only a restore that was killed leaves both kinds of disk. The ledger then knows which of them the guest has used.
    """
    with file_errors("the guest's folder cannot be used"):
        names = {path.name for path in files_of(folder, ROOT)}
    if spec.own_disk and OWN_DISK not in names:
        raise refused(f"the disk of {spec.name} comes from a snapshot and is not on this node")
    if names == {OWN_DISK}:
        return replace(spec, own_disk=True, own_firmware=spec.firmware)
    return spec


def require_room(folder: Path, size_bytes: int, reserved_bytes: int, content: str) -> None:
    """Refuse a file that would use the reserved disk space. The folder may be missing, or closed to this user."""
    visible = next(path for path in (folder, *folder.parents) if os.access(path, os.F_OK))
    if shutil.disk_usage(visible).free - reserved_bytes < size_bytes:
        raise refused(f"the node's disk has no room for {content} ({-(-size_bytes // 2**20)} MiB)")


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

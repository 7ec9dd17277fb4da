"""Gives a new guest its disks and its cloud-init seed."""

import io
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Final

import pycdlib
import yaml

from fleet.hypervisor.contract import DomainSpec
from fleet.hypervisor.images.cache import CachedFiles
from fleet.hypervisor.libvirt.boot.network_config import has_slots, interface_settings, macs_of
from fleet.hypervisor.libvirt.boot.seed_dates import dated
from fleet.hypervisor.libvirt.xml.disks import DATA_TARGETS, ROOT_TARGET, DefinedDisk
from fleet.hypervisor.libvirt.xml.domain import GuestFiles
from fleet.model.disks import ROOT
from fleet.model.driver_errors import file_errors, refused
from fleet.model.interfaces import Interface
from fleet.model.progress import Progress, no_progress
from fleet.storage.home import GuestHome
from fleet.storage.pool import GuestVolumes

HOST_NAME_CHARACTERS_MAX: Final = 63
_yaml: Callable[..., Any] = partial(yaml.safe_dump, sort_keys=False, width=float("inf"), encoding="utf-8")


def write_guest_files(
    home: GuestHome,
    volumes: Mapping[str, GuestVolumes],
    spec: DomainSpec,
    image: CachedFiles,
    progress: Progress = no_progress,
) -> GuestFiles:
    """`volumes` are the guest's, by pool. What an earlier attempt has written stays."""
    disks = write_disks(volumes, spec, image, progress)
    content = seed(
        uuid=spec.uuid,
        name=spec.host_name or spec.name,
        ssh_keys=spec.ssh_keys,
        user_data=spec.user_data,
        mac_addresses=macs_of(spec),
        interfaces=spec.interfaces,
        gateway_routes=spec.gateway_routes,
        utc_offset_seconds=spec.seed_utc_offset_seconds,
    )
    with file_errors(f"the disks of {spec.name} cannot be written"):
        home.create(content)
    return GuestFiles(
        disks=disks,
        seed=home.seed,
        console=home.console,
        kernel=image.kernel,
        initrd=image.initrd,
    )


def write_disks(
    volumes: Mapping[str, GuestVolumes], spec: DomainSpec, image: CachedFiles, progress: Progress
) -> tuple[DefinedDisk, ...]:
    """Give each disk in these pools a blank volume, unless it has one."""
    disks = []
    with file_errors(f"the disks of {spec.name} cannot be written"):
        for disk, target in zip(spec.disks, (ROOT_TARGET, *DATA_TARGETS), strict=False):
            if disk.pool not in volumes:
                continue
            base = image.disk if disk.name == ROOT else None
            has_data = disk in spec.disks_with_data and disk.name not in spec.unconfirmed_disks
            volume = volumes[disk.pool].create(
                disk.name, disk.size_gb, image=base, restored=spec.own_disk, has_data=has_data, progress=progress
            )
            disks.append(DefinedDisk(name=disk.name, pool=disk.pool, volume=volume, target=target))
    return tuple(disks)


def for_present_disk(volumes: GuestVolumes, spec: DomainSpec) -> DomainSpec:
    """Adapt `spec` to the root disk in its pool. The ledger may not have heard of the end of a restore.

    Only a restore that was killed leaves both kinds of disk. The ledger then knows which of them the guest has used.
    """
    with file_errors("the guest's folder cannot be used"):
        are_restored = [volumes.is_restored(volume) for volume in volumes.find(ROOT)]
    if spec.own_disk and not any(are_restored):
        raise refused(f"the disk of {spec.name} comes from a snapshot and is not on this node")
    if are_restored == [True]:
        return replace(spec, own_disk=True, own_firmware=spec.firmware)
    return spec


def seed(
    *,
    uuid: str,
    name: str,
    ssh_keys: Sequence[str],
    user_data: str,
    mac_addresses: Sequence[str],
    interfaces: Sequence[Interface] = (),
    gateway_routes: bool = False,
    utc_offset_seconds: int | None = 0,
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
    names = [f"eth{index}" for index in range(len(mac_addresses))]
    if has_slots(interfaces):
        names = [f"eth{interface.slot}" for interface in interfaces]
        # By default, cloud-init reads `network-config` only once for each instance-id.
        files["vendor-data"] += b"updates: {network: {when: [boot, boot-new-instance]}}\n"
    if mac_addresses:
        # Without it cloud-init configures one interface, and an image with ifupdown waits 5 min for DHCPv6.
        ethernets = {
            names[index]: {
                "match": {"macaddress": address},
                "set-name": names[index],  # only netplan finds an interface without it
                "dhcp4": True,
                "optional": index > 0,
            }
            for index, address in enumerate(mac_addresses)
        }
        for index, interface in enumerate(interfaces):
            ethernets[names[index]] |= interface_settings(interface, index, gateway_routes=gateway_routes)
        files["network-config"] = _yaml({"version": 2, "ethernets": ethernets})
    disk = pycdlib.PyCdlib()
    with dated(utc_offset_seconds):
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

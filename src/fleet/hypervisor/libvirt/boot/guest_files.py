"""Gives a new guest its disks and its cloud-init seed."""

import io
import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any, Final

import pycdlib
import yaml

from fleet.hypervisor.images.cache import CachedFiles
from fleet.hypervisor.libvirt.boot.network_config import ethernets, has_slots, macs_of, seed_version
from fleet.hypervisor.libvirt.boot.seed_dates import dated
from fleet.hypervisor.libvirt.boot.seed_reader import parse_seed
from fleet.hypervisor.libvirt.boot.vendor_data import vendor_data
from fleet.hypervisor.libvirt.xml.disks import DATA_TARGETS, ROOT_TARGET, DefinedDisk
from fleet.hypervisor.libvirt.xml.domain import GuestFiles
from fleet.model.disks import ROOT
from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.domains.driver_errors import file_errors, refused
from fleet.model.guest import user_data_digest
from fleet.model.instances.identity import cloud_init_id, earlier_cloud_init_id
from fleet.model.networks.interfaces import PORTABLE_SEED_VERSION, Interface
from fleet.model.operations.progress import Progress, no_progress
from fleet.storage.files import is_present
from fleet.storage.home import GuestHome
from fleet.storage.pool import GuestVolumes

HOST_NAME_CHARACTERS_MAX: Final = 63
SECTOR_BYTES: Final = 2048
_yaml: Callable[..., Any] = partial(yaml.safe_dump, sort_keys=False, width=float("inf"), encoding="utf-8")


def write_guest_files(
    home: GuestHome,
    volumes: Mapping[str, GuestVolumes],
    spec: DomainSpec,
    image: CachedFiles,
    progress: Progress = no_progress,
) -> GuestFiles:
    """`volumes` are the guest's, by pool. What an earlier attempt has written stays.

    The seed's file marks a folder as a guest's home (`GuestHome.is_bare`). So a guest that gets no seed has it too.
    """
    disks = write_disks(volumes, spec, image, progress)
    with file_errors(f"the disks of {spec.name} cannot be written"):
        home.create(_seed_of(spec))
    return GuestFiles(
        disks=disks,
        seed=home.seed,
        console=home.console,
        kernel=image.kernel,
        initrd=image.initrd,
    )


def renew_kept_seed(home: GuestHome, spec: DomainSpec) -> None:
    """Shared storage, or an earlier attempt, may have a seed with other settings than the new domain is to boot with.

    Without a domain, libvirt cannot read that seed for the worker. So the new seed comes from `spec` alone.
    """
    lacks_user_data = spec.user_data_sha256 not in {"", user_data_digest(spec.user_data)}  # after a rebuilt ledger
    if not (spec.starts and has_slots(spec.interfaces)) or lacks_user_data:
        return
    with file_errors(f"the cloud-init seed of {spec.name} cannot be written"):
        if not is_present(home.seed):
            return
        wanted = _seed_of(spec)
        with suppress(PermissionError):  # it belongs to QEMU's user
            kept = home.seed.read_bytes()
            if kept == wanted or parse_seed(kept) is None:  # an operator's own seed stays
                return
        home.replace_seed(wanted)


def _seed_of(spec: DomainSpec) -> bytes:
    return seed(
        uuid=cloud_init_id(spec.uuid, spec.request),
        name=spec.host_name or spec.name,
        ssh_keys=spec.ssh_keys,
        user_data=spec.user_data,
        mac_addresses=macs_of(spec),
        interfaces=spec.interfaces,
        gateway_routes=spec.gateway_routes,
        portable=seed_version(spec) >= PORTABLE_SEED_VERSION,
        new_machine_id=spec.new_machine_id,
        set_up_as=earlier_cloud_init_id(spec.request),
        utc_offset_seconds=spec.seed_utc_offset_seconds,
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
    portable: bool = True,
    new_machine_id: bool = False,
    set_up_as: str | None = None,
    utc_offset_seconds: int | None = 0,
) -> bytes:
    """Return a NoCloud disk image. cloud-init sets the guest up for each new `uuid`, unless `set_up_as` names the old.

    Without `interfaces` it is of version 1. No version may change its bytes: a guest that moves gets its seed anew.
    """
    meta: dict[str, Any] = {"instance-id": uuid, "local-hostname": host_name(name)}
    if ssh_keys:
        meta["public-keys"] = list(ssh_keys)
    files = {
        "meta-data": _yaml(meta),
        "user-data": (user_data or "#cloud-config\n").encode(),
        "vendor-data": vendor_data(
            network_at_each_boot=has_slots(interfaces), new_machine_id=new_machine_id, set_up_as=set_up_as
        ),
    }
    if mac_addresses:
        # Without it cloud-init configures one interface, and an image with ifupdown waits 5 min for DHCPv6.
        devices = ethernets(mac_addresses, interfaces, gateway_routes=gateway_routes, portable=portable)
        files["network-config"] = _yaml({"version": 2, "ethernets": devices})
        if portable and has_slots(interfaces):
            # The record of a running guest can be ahead of its seed, and a migration writes the seed from the record.
            # A guest that has just read the directory must still get the whole file.
            files["network-config"] += b"\n" * (-len(files["network-config"]) % SECTOR_BYTES)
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

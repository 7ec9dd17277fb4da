"""What the ledger keeps of a node's report about a guest, and what follows from these facts."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Final

from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.model.disks import ROOT
from fleet.model.domains import cpu_features, present_virtual_hardware, shared_cpu
from fleet.model.domains.board import BOARD, FIRST_BOARD_VERSION
from fleet.model.domains.guest_info import GuestInfo
from fleet.model.domains.tpm import MISSING_TPM, TPM_TROUBLE, TpmTrouble
from fleet.model.guest_address import valid_addresses, valid_macs, valid_ports
from fleet.model.image import Firmware, Image
from fleet.model.lifecycle import InstanceState
from fleet.model.networks.network import NETWORKS_MAX
from fleet.model.scheduling.labels import is_label

FACT_LENGTH_MAX: Final = 100  # of each text and list
SEED_OFFSET: Final = "seed_utc_offset_seconds"  # a fact
SATA_DISKS: Final = "sata_disks"  # a fact
UTC_OFFSET_SECONDS_MAX: Final = 86_400


def has_own_disk(instance: InstanceView) -> bool:
    """Whether its disk comes from a snapshot, and so has no base. Before the node's first report, the request says."""
    if not instance.guest:
        return "snapshot" in instance.request
    return "own_disk" in instance.guest


def had_tpm(instance: InstanceView) -> bool:
    """Whether a TPM was ever made for it. Each new domain gets this fact, so it outlasts nodes and `--no-tpm`."""
    return "had_tpm" in instance.guest


def with_missing_tpm(arrival: InstanceChange, guest: GuestInfo | None) -> InstanceChange:
    """Correct the change for a new domain that its node has only defined, because the state of its TPM is missing."""
    if guest is None or guest.tpm_trouble != TpmTrouble.MISSING:
        return arrival
    return replace(arrival, to_state=InstanceState.STOPPED, error=MISSING_TPM.format(instance=arrival.uuid))


def firmware_of(instance: InstanceView, image: Image | None) -> Firmware:
    if instance.guest.get("has_uefi"):
        return Firmware.UEFI
    if instance.guest.get("machine"):  # its node has reported a real domain, which outranks the image
        return Firmware.BIOS
    return instance.virtual_hardware.disk_firmware or (image.firmware if image else Firmware.BIOS)


def virtio_disks_of(instance: InstanceView) -> tuple[str, ...]:
    """Return the data disks that were added to a guest on SATA."""
    on_sata = instance.guest.get(SATA_DISKS, ())
    return tuple(disk.name for disk in instance.data_disks if disk.name not in on_sata) if ROOT in on_sata else ()


def facts_with_disk(facts: Mapping[str, Any], *, own_disk: bool) -> Mapping[str, Any]:
    """Return a guest's facts after its disk was replaced. A move must know this even if the node could not report."""
    if own_disk:
        return {**facts, "own_disk": True}
    return {name: value for name, value in facts.items() if name != "own_disk"}


def facts_of(guest: GuestInfo | None) -> Mapping[str, Any] | None:
    """Drop what is no address and cut what is too long: a guest can influence these values.

    The report itself is not refused, because it also ends an operation.
    """
    if guest is None:
        return None
    ports = list(valid_ports(guest.ports).items())
    facts: dict[str, Any] = {
        "machine": guest.machine[:FACT_LENGTH_MAX],  # an overlong one would make the guest impossible to move
        "addresses": valid_addresses(guest.addresses)[:FACT_LENGTH_MAX],
        "ports": dict(ports[:FACT_LENGTH_MAX]),
        **guest.traits.as_facts(),
    }
    if guest.macs is not None:
        facts["macs"] = valid_macs(guest.macs)
    if guest.networks:
        facts["networks"] = [name for name in guest.networks[:NETWORKS_MAX] if is_label(name)]
    if guest.host_name:
        facts["host_name"] = guest.host_name[:FACT_LENGTH_MAX]
    if guest.seed_utc_offset_seconds is not None and abs(guest.seed_utc_offset_seconds) <= UTC_OFFSET_SECONDS_MAX:
        facts[SEED_OFFSET] = guest.seed_utc_offset_seconds
    if guest.cpu_features:
        facts["cpu_features"] = cpu_features.as_fact(guest.cpu_features)
    if guest.cpu_model:
        facts[shared_cpu.MODEL_FACT] = guest.cpu_model[:FACT_LENGTH_MAX]
    if guest.cpu_is_flexible:
        facts[cpu_features.FLEXIBLE_FACT] = True
    if guest.panic_device:
        facts["panic_device"] = True
    if guest.board_version > FIRST_BOARD_VERSION:
        facts[BOARD] = guest.board_version
    if guest.sata_disks:
        facts[SATA_DISKS] = [name[:FACT_LENGTH_MAX] for name in guest.sata_disks[:FACT_LENGTH_MAX]]
    if guest.io_thread:
        facts["io_thread"] = True
    if present := present_virtual_hardware.as_fact(guest.virtual_hardware):
        facts[present_virtual_hardware.FACT] = present
    if guest.tpm_trouble in set(TpmTrouble):
        facts[TPM_TROUBLE] = str(guest.tpm_trouble)
    return facts

"""The worker's last check before a create: the node may have changed since the sample that the decision used.

Memory and disk are those of the whole machine. A node's share of them depends on all its domains, and listing these
would cost more than the rest of the operation.
"""

from __future__ import annotations

import math
import shutil
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from fleet.config import Settings
from fleet.hypervisor.contract import DomainSpec, HypervisorError
from fleet.hypervisor.image_cache import missing_bytes
from fleet.ledger.capacity import gpus
from fleet.ledger.records.operations import LeasedOperation
from fleet.measure.facts import GIB_BYTES, Machine, Reservations
from fleet.measure.memory import memory_fields
from fleet.model.capacity import THOUSAND, measured_headroom
from fleet.model.network import parse_networks
from fleet.model.node import NodeState, Scheduling
from fleet.services.worker.drivers import IMAGES_FOLDER
from fleet.services.worker.worker_context import WorkerContext, driver_of

PCI_DEVICES: Final = Path("/sys/bus/pci/devices")


@dataclass(frozen=True, slots=True)
class Unfit:
    """Why a create should go to another node, with the figures for the instance's event."""

    reason: str
    figures: Mapping[str, Any] = field(default_factory=dict)


def preflight(shop: WorkerContext, leased: LeasedOperation, spec: DomainSpec) -> Unfit | None:
    """Return the first check that the node fails. A simulated node has no machine, so only the ledger is asked."""
    unfit = _check_ledger(shop, leased, spec)
    if unfit or shop.machine is None:
        return unfit
    settings = shop.context.settings
    memory_mb = spec.memory_mb + shop.context.configuration().instance_overhead_mb
    try:
        return (
            _check_memory(shop.machine, settings, memory_mb)
            or _check_disks(settings, spec)
            or _check_devices(shop, leased, spec)
        )
    except OSError as error:
        return Unfit("node_unreadable", {"error": str(error)})


def _check_ledger(shop: WorkerContext, leased: LeasedOperation, spec: DomainSpec) -> Unfit | None:
    if leased.node_state == NodeState.DELETED:
        return Unfit("node_removed")
    if leased.node_state == NodeState.ERROR:
        return Unfit("node_state")
    held = gpus.held_by(shop.database, spec.uuid, leased.node_id) if spec.gpu_uuids else {}
    if missing := [uuid for uuid, unit in held.items() if unit.missing]:
        return Unfit("gpu_missing", {"gpus": missing})
    return None if leased.node_scheduling == Scheduling.ENABLED else Unfit("scheduling_state")


def _check_memory(machine: Machine, settings: Settings, memory_mb: int) -> Unfit | None:
    reservations = Reservations(
        ram_gb=settings.node_ram_reservation_gb,
        cpu_threads=settings.node_cpu_reservation_threads,
        disk_gb=settings.node_disk_reservation_gb,
    )
    memory = memory_fields(machine.memory(), reservations)
    available, reserved = memory["memory_available"], memory["memory_reserved_mb"]
    # The ledger's pending amounts include guests that this fresh figure has counted already.
    if measured_headroom(available, reserved, 0, THOUSAND) >= memory_mb:
        return None
    figures = {"requested_memory_mb": memory_mb, "available_mb": available, "memory_reserved_mb": reserved}
    return Unfit("below_memory_reservation", figures)


def _check_disks(settings: Settings, spec: DomainSpec) -> Unfit | None:
    """The instance's disk must fit, and so must the files of its image that the node has not fetched yet."""
    instances, blobs = Path(settings.instances_path), Path(settings.blobs_path)
    needs = [("below_disk_reservation", instances, spec.disk_gb)]
    if spec.boot and (missing := missing_bytes(blobs / IMAGES_FOLDER, spec.boot)):
        disk_gb = spec.disk_gb if blobs.stat().st_dev == instances.stat().st_dev else 0
        needs.append(("below_blobs_reservation", blobs, disk_gb + math.ceil(missing / GIB_BYTES)))
    reserved = math.ceil(settings.node_disk_reservation_gb)
    for reason, path, needed in needs:
        free = shutil.disk_usage(path).free // GIB_BYTES
        if measured_headroom(free, reserved, 0, THOUSAND) < needed:
            return Unfit(reason, {"needed_gb": needed, "free_gb": free, "reserved_gb": reserved})
    return None


def _check_devices(shop: WorkerContext, leased: LeasedOperation, spec: DomainSpec) -> Unfit | None:
    if missing := [uuid for uuid, address in spec.gpu_addresses.items() if not (PCI_DEVICES / address).exists()]:
        return Unfit("gpu_missing", {"gpus": missing})
    try:
        abilities = driver_of(shop, leased).abilities()
    except HypervisorError as error:
        # No create was sent, so the instance can leave without proof that its domain is absent.
        return Unfit(f"hypervisor_{error.fault}", {"error": error.detail})
    wanted = spec.networks or [network.name for network in parse_networks(shop.context.settings.node_networks)][:1]
    if abilities and (missing := [name for name in wanted if name not in abilities.networks]):
        return Unfit("network_missing", {"networks": missing})
    return None

"""The last check before a create: the node may have changed since the sample that the decision used.

The API runs it with the lease, on the `Room` that the worker has just measured. If that leaves any doubt, the worker
runs it itself (`agent/creation/preflight.py`). Only the worker's result can move a create.
"""

import math
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, NamedTuple

from fleet.model.capacity.capacity import THOUSAND, measured_headroom
from fleet.model.disks import DEFAULT_POOL, gb_by_pool
from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.nodes.node import NodeState, Scheduling
from fleet.model.operations.operation import CREATING_STEP, LeasedOperation
from fleet.model.virtual_hardware import begins_blank
from fleet.services.operations.creation.create import CreateJob


class Unfit(NamedTuple):
    reason: str
    figures: Mapping[str, Any] = {}


@dataclass(frozen=True, slots=True, kw_only=True)
class Space:
    """The memory and the disks of a whole machine."""

    memory_available_mb: int
    memory_reserved_mb: int
    disk_reserved_gb: int
    instances_free_gb: int
    blobs_free_gb: int
    is_one_disk: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class Networks:
    active: tuple[str, ...]
    default: tuple[str, ...]  # for a guest that names none


@dataclass(frozen=True, slots=True, kw_only=True)
class Room:
    """What a worker can measure before it knows the operation. None: the node is simulated, and has no such limit."""

    space: Space | None = None
    networks: Networks | None = None


def must_stay(leased: LeasedOperation, job: CreateJob) -> bool:
    """Whether the instance is pinned, or an earlier attempt may have created its domain."""
    return job.pinned or leased.step.startswith(CREATING_STEP)


def would_proceed(leased: LeasedOperation, job: CreateJob, room: Room | None) -> bool:
    """Whether the worker is certain to go on to its hypervisor. `room` None: it could not measure."""
    spec = job.definition.spec
    if spec is None or leased.attempts > leased.attempts_max:
        return False
    if begins_blank(spec.request):  # it is marked only when the node has its CD-ROMs; see `agent/creation/create.py`
        return False
    if must_stay(leased, job):
        return True
    if room is None or check_ledger(leased, job):
        return False
    if room.space is not None:
        # Only the node can examine a GPU or a further pool, and knows which files of an image it has.
        download_bytes = sum(file.size_bytes for file in spec.needed_image.files) if spec.needed_image else 0
        download_bytes += sum(cdrom.file.size_bytes for cdrom in spec.cdroms if cdrom is not None)
        if spec.gpu_addresses or leased.pools or check_space(room.space, job, download_bytes):
            return False
    return room.networks is None or check_networks(room.networks, spec) is None


def check_ledger(leased: LeasedOperation, job: CreateJob) -> Unfit | None:
    if leased.node_state == NodeState.DELETED:
        return Unfit("node_removed")
    if leased.node_state == NodeState.ERROR:
        return Unfit("node_state")
    if job.missing_gpus:
        return Unfit("gpu_missing", {"gpus": job.missing_gpus})
    if leased.node_scheduling != Scheduling.ENABLED:
        return Unfit("scheduling_state")
    return None


def check_space(space: Space, job: CreateJob, download_bytes: int) -> Unfit | None:
    spec = job.definition.require()
    memory_mb = job.overhead_mb if spec.hardware.page_size_mb else spec.memory_mb + job.overhead_mb
    available = space.memory_available_mb
    reserved = space.memory_reserved_mb
    # The ledger's pending amounts include guests that this fresh figure has counted already.
    if memory_mb and measured_headroom(available, reserved, 0, THOUSAND) < memory_mb:
        figures = {"requested_memory_mb": memory_mb, "available_mb": available, "memory_reserved_mb": reserved}
        return Unfit("below_memory_reservation", figures)

    default_gb = gb_by_pool(spec.disks)[DEFAULT_POOL]
    needs = [("below_disk_reservation", space.instances_free_gb, default_gb)]
    if download_bytes:
        disk_gb = default_gb if space.is_one_disk else 0
        needs.append(("below_blobs_reservation", space.blobs_free_gb, disk_gb + math.ceil(download_bytes / 2**30)))
    for reason, free, needed in needs:
        if shortage := disk_shortage(needed, free, space.disk_reserved_gb):
            return Unfit(reason, shortage)
    return None


def disk_shortage(needed_gb: int, free_gb: int, reserved_gb: int) -> dict[str, int] | None:
    if measured_headroom(free_gb, reserved_gb, 0, THOUSAND) < needed_gb:
        return {"needed_gb": needed_gb, "free_gb": free_gb, "reserved_gb": reserved_gb}
    return None


def check_networks(networks: Networks, spec: DomainSpec) -> Unfit | None:
    missing = [name for name in spec.networks or networks.default if name not in networks.active]
    return Unfit("network_missing", {"networks": missing}) if missing else None

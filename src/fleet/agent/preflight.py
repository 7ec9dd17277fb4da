"""The worker's last check before a create: the node may have changed since the sample that the decision used.

Memory and disk are those of the whole machine. A node's share of them depends on all its domains, and listing these
would cost more than the rest of the operation.
"""

import math
import shutil
from collections.abc import Mapping
from pathlib import Path
from typing import Any, NamedTuple

from fleet.agent.attempt import OperationAttempt
from fleet.agent.drivers import IMAGES_FOLDER, reservations_of
from fleet.hypervisor import passthrough
from fleet.hypervisor.contract import HypervisorError
from fleet.hypervisor.image_cache import missing_bytes
from fleet.measure.facts import GIB_BYTES, Machine
from fleet.measure.memory import memory_fields
from fleet.model.capacity import THOUSAND, measured_headroom
from fleet.model.network import parse_networks
from fleet.model.node import NodeState, Scheduling
from fleet.services.operations.create import CreateJob


class Unfit(NamedTuple):
    reason: str
    figures: Mapping[str, Any] = {}


def preflight(attempt: OperationAttempt, job: CreateJob) -> Unfit | None:
    """Return the first check that the node fails. For a simulated node, only the ledger is checked."""
    leased = attempt.leased
    machine = attempt.worker.machine
    if leased.node_state == NodeState.DELETED:
        return Unfit("node_removed")
    if leased.node_state == NodeState.ERROR:
        return Unfit("node_state")
    if job.missing_gpus:
        return Unfit("gpu_missing", {"gpus": job.missing_gpus})
    if leased.node_scheduling != Scheduling.ENABLED:
        return Unfit("scheduling_state")
    if machine is None:
        return None
    try:
        return _check_machine(attempt, machine, job)
    except OSError as error:
        return Unfit("node_unreadable", {"error": str(error)})
    except HypervisorError as error:
        # No create was sent, so the instance can leave without proof that its domain is absent.
        return Unfit(f"hypervisor_{error.fault}", {"error": error.detail})


def _check_machine(attempt: OperationAttempt, machine: Machine, job: CreateJob) -> Unfit | None:
    settings = attempt.worker.settings
    spec = job.definition.require()
    memory_mb = spec.memory_mb + job.overhead_mb
    # No guest of the libvirt driver uses huge pages.
    memory = memory_fields(machine.memory()._replace(huge_pages=()), reservations_of(settings))
    available = memory["memory_available"]
    reserved = memory["memory_reserved_mb"]
    # The ledger's pending amounts include guests that this fresh figure has counted already.
    if measured_headroom(available, reserved, 0, THOUSAND) < memory_mb:
        figures = {"requested_memory_mb": memory_mb, "available_mb": available, "memory_reserved_mb": reserved}
        return Unfit("below_memory_reservation", figures)

    instances = Path(settings.instances_path)
    blobs = Path(settings.blobs_path)
    needs = [("below_disk_reservation", instances, spec.disk_gb)]
    download_bytes = missing_bytes(blobs / IMAGES_FOLDER, spec.needed_image) if spec.needed_image else 0
    if download_bytes:
        disk_gb = spec.disk_gb if blobs.stat().st_dev == instances.stat().st_dev else 0
        needs.append(("below_blobs_reservation", blobs, disk_gb + math.ceil(download_bytes / GIB_BYTES)))
    reserved = math.ceil(settings.node_disk_reservation_gb)
    for reason, path, needed in needs:
        free = shutil.disk_usage(path).free // GIB_BYTES
        if measured_headroom(free, reserved, 0, THOUSAND) < needed:
            return Unfit(reason, {"needed_gb": needed, "free_gb": free, "reserved_gb": reserved})

    missing_gpus = [uuid for uuid, address in spec.gpu_addresses.items() if not passthrough.is_present(address)]
    if missing_gpus:
        return Unfit("gpu_missing", {"gpus": missing_gpus})
    if obstacle := passthrough.first_obstacle(spec):
        return Unfit(obstacle.reason, {"problem": obstacle.problem, "remedy": obstacle.remedy})
    abilities = attempt.driver.abilities()
    if abilities is None:
        return None
    wanted = spec.networks or [network.name for network in parse_networks(settings.node_networks)][:1]
    missing_networks = [name for name in wanted if name not in abilities.networks]
    if missing_networks:
        return Unfit("network_missing", {"networks": missing_networks})
    return None

"""Measuring a node for the last check before a create (`services/operations/creation/preflight.py`).

Memory and disk are those of the whole machine. A node's share of them depends on all its domains, and listing these
would cost more than the rest of the operation.
"""

import math
import shutil
from contextlib import suppress
from pathlib import Path
from queue import Empty, SimpleQueue
from threading import Thread
from typing import Final

from fleet.agent.base.drivers import IMAGES_FOLDER, reservations_of
from fleet.agent.engine.attempt import OperationAttempt, WorkerContext
from fleet.config import Settings
from fleet.hypervisor.contract import Hypervisor
from fleet.hypervisor.images.cache import missing_bytes
from fleet.hypervisor.libvirt.hardware import passthrough
from fleet.measure.facts import Machine
from fleet.measure.memory import memory_fields
from fleet.model.base.units import GIB
from fleet.model.disks import DEFAULT_POOL, gb_by_pool
from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.domains.driver_errors import HypervisorError, StorageOffline
from fleet.model.networks.network import parse_networks
from fleet.services.operations.creation.create import CreateJob
from fleet.services.operations.creation.preflight import (
    Networks,
    Room,
    Space,
    Unfit,
    check_ledger,
    check_networks,
    check_space,
    disk_shortage,
)
from fleet.storage.pools import Pools

MEASURE_SECONDS: Final = 0.1


def measure_room(worker: WorkerContext) -> Room | None:
    """None: the node did not answer at once.

    Every operation waits for this, and a forced stop must get past a file system that hangs. So a thread measures.
    """
    machine = worker.machine
    if machine is None:
        return Room()
    if not worker.measuring.acquire(timeout=MEASURE_SECONDS):
        return None
    results = SimpleQueue[Room | None]()

    def measure() -> None:
        room = None
        try:
            with suppress(OSError, HypervisorError, StorageOffline):  # `preflight` meets the error again
                worker.require_storage()
                space = _space(worker.settings, machine, downloads=True)
                networks = _networks(worker.settings, worker.hypervisor_of(worker.node))
                room = Room(space=space, networks=networks)
        finally:
            worker.measuring.release()
            results.put(room)

    Thread(target=measure, name="room", daemon=True).start()
    try:
        return results.get(timeout=MEASURE_SECONDS)
    except Empty:
        return None


def preflight(attempt: OperationAttempt, job: CreateJob) -> Unfit | None:
    """Return the first check that the node fails. For a simulated node, only the ledger is checked."""
    machine = attempt.worker.machine
    unfit = check_ledger(attempt.leased, job)
    if unfit or machine is None:
        return unfit
    try:
        return _check_machine(attempt, machine, job)
    except StorageOffline as offline:
        return Unfit("storage_offline", {"problem": str(offline)})
    except OSError as error:
        return Unfit("node_unreadable", {"error": str(error)})
    except HypervisorError as error:
        # No create was sent, so the instance can leave without proof that its domain is absent.
        return Unfit(f"hypervisor_{error.fault}", {"error": error.detail})


def _check_machine(attempt: OperationAttempt, machine: Machine, job: CreateJob) -> Unfit | None:
    """A new check needs its counterpart in `would_proceed`. Otherwise most creates skip it."""
    attempt.require_storage()
    settings = attempt.worker.settings
    spec = job.definition.require()
    images = Path(settings.blobs_path, IMAGES_FOLDER)
    image_bytes = missing_bytes(images, spec.needed_image) if spec.needed_image else 0
    cdrom_bytes = sum(missing_bytes(images, cdrom) for cdrom in set(spec.cdroms) if cdrom is not None)
    download_bytes = image_bytes + cdrom_bytes
    unfit = check_space(_space(settings, machine, downloads=download_bytes > 0), job, download_bytes)
    if unfit and image_bytes and not attempt.driver.needs_image(spec):  # asked last, because it calls the pool
        unfit = check_space(_space(settings, machine, downloads=cdrom_bytes > 0), job, cdrom_bytes)
    if unfit:
        return unfit
    if unfit := _check_pools(settings, spec):
        return unfit
    missing_gpus = [uuid for uuid, address in spec.gpu_addresses.items() if not passthrough.is_present(address)]
    if missing_gpus:
        return Unfit("gpu_missing", {"gpus": missing_gpus})
    if obstacle := passthrough.first_obstacle(spec):
        return Unfit(obstacle.reason, {"problem": obstacle.problem, "remedy": obstacle.remedy})
    networks = _networks(settings, attempt.driver)
    return None if networks is None else check_networks(networks, spec)


def _check_pools(settings: Settings, spec: DomainSpec) -> Unfit | None:
    for pool, needed_gb in gb_by_pool(spec.disks).items():
        if pool != DEFAULT_POOL:
            free_gb = Pools.of(settings)[pool].space().free_bytes // GIB
            if figures := disk_shortage(needed_gb, free_gb, math.ceil(settings.node_disk_reservation_gb)):
                return Unfit("below_disk_reservation", {"pool": pool, **figures})
    return None


def _space(settings: Settings, machine: Machine, *, downloads: bool) -> Space:
    """A create that downloads nothing does not depend on `BLOBS_PATH`."""
    instances = Path(settings.instances_path)
    blobs = Path(settings.blobs_path) if downloads else instances
    # Free huge pages are of no use to ordinary memory.
    memory = memory_fields(machine.memory()._replace(huge_pages=()), reservations_of(settings))
    return Space(
        memory_available_mb=memory["memory_available"],
        memory_reserved_mb=memory["memory_reserved_mb"],
        disk_reserved_gb=math.ceil(settings.node_disk_reservation_gb),
        instances_free_gb=shutil.disk_usage(instances).free // GIB,
        blobs_free_gb=shutil.disk_usage(blobs).free // GIB,
        is_one_disk=blobs.stat().st_dev == instances.stat().st_dev,
    )


def _networks(settings: Settings, driver: Hypervisor) -> Networks | None:
    abilities = driver.abilities()
    if abilities is None:
        return None
    configured = tuple(network.name for network in parse_networks(settings.node_networks))
    return Networks(active=abilities.networks, default=configured[:1])

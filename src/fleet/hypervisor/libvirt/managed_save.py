"""Sleep on libvirt: the activity counters of guests, and saving a guest's memory to a file."""

import os
import time
from collections.abc import Callable
from concurrent.futures import wait
from contextlib import suppress
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

from fleet.hypervisor.libvirt import launch
from fleet.hypervisor.libvirt.connection import COPY_SECONDS, LibvirtConnection, LibvirtLane
from fleet.hypervisor.libvirt.domain_states import pause_reason
from fleet.hypervisor.libvirt.guest.clock import set_clock
from fleet.model.domains.driver_errors import Fault, HypervisorError, refused
from fleet.model.operations.copy_deadline import CopyDeadline
from fleet.model.operations.progress import Progress, ProgressReport, no_progress
from fleet.model.power import power_limits
from fleet.model.power.idleness import Activity
from fleet.storage.files import require_room
from fleet.time_limit import in_thread

POLL_SECONDS: Final = 0.5


def read_activity(link: LibvirtConnection) -> dict[str, Activity]:
    lib = link.libvirt

    def read(connection: Any) -> dict[str, Activity]:
        link.host(connection)
        wanted = lib.VIR_DOMAIN_STATS_CPU_TOTAL | lib.VIR_DOMAIN_STATS_INTERFACE
        flags = lib.VIR_CONNECT_GET_ALL_DOMAINS_STATS_RUNNING | lib.VIR_CONNECT_GET_ALL_DOMAINS_STATS_NOWAIT
        return {
            domain.UUIDString(): Activity(stats["cpu.time"], sum(stats[key] for key in stats if key.endswith(".pkts")))
            for domain, stats in link.stats_without_stalled(connection, wanted, link.qemu_flags(flags))
            if "cpu.time" in stats
        }

    return link.read_stats(read)


def save_folder(uri: str) -> Path:
    """Return where libvirt keeps saved memory. It has no call that reports this."""
    if urlsplit(uri).path == "/session":
        return Path(os.environ.get("XDG_CONFIG_HOME") or Path.home() / ".config", "libvirt/qemu/save")
    return Path("/var/lib/libvirt/qemu/save")


def save(
    link: LibvirtConnection,
    uuid: str,
    folder: Path,
    reserved_bytes: int,
    progress: Progress,
    cancelled: Callable[[], bool],
) -> None:
    lib = link.libvirt

    def run(domain: Any) -> bool:
        try:
            if pause_reason(*domain.state()) is not None:  # whatever restores it would also end the pause
                return False
            if domain.state()[0] == lib.VIR_DOMAIN_RUNNING:
                if cancelled():
                    return False
                require_room(folder, domain.maxMemory() * 1024, reserved_bytes, "the guest's memory")
            # If libvirtd is still saving for a worker that died, this waits for it and then fails.
            domain.managedSave(lib.VIR_DOMAIN_SAVE_RUNNING)
        except lib.libvirtError:
            if domain.isActive():
                raise
        return bool(domain.hasManagedSaveImage())

    def may_give_up() -> bool:
        """A guest that is not running may have been saved by an earlier attempt, which only `run` finds out."""
        return cancelled() and link.on_domain(uuid, lambda domain: domain.state()[0]) == lib.VIR_DOMAIN_RUNNING

    seconds = 2 * link.seconds_for(uuid, power_limits.SLEEP)  # the deadline of the operation comes first
    deadline = CopyDeadline(time.monotonic(), seconds)
    saving = in_thread(
        "save", lambda: link.on_domain(uuid, run, COPY_SECONDS, lane=LibvirtLane.JOB, cancelled=may_give_up)
    )
    while not wait([saving], POLL_SECONDS).done:
        if time.monotonic() > deadline.ends_at:
            raise HypervisorError(Fault.TIMED_OUT, "libvirt makes no progress in saving the guest's memory")
        with suppress(HypervisorError):  # the job has not begun, or has just ended
            job = link.on_domain(uuid, lambda domain: domain.jobStats(), lane=LibvirtLane.STEER) or {}
            if job.get("operation") != lib.VIR_DOMAIN_JOB_OPERATION_SAVE:  # it may be another program's backup
                continue
            if total := job.get("data_total"):
                deadline.observe((job["data_remaining"],), time.monotonic())
                progress(ProgressReport.of_bytes("saving its memory", total - job["data_remaining"], total))
            if cancelled():
                link.on_domain(uuid, lambda domain: domain.abortJob(), lane=LibvirtLane.STEER)
    if not saving.result():
        raise refused("the guest was not saved, because it has stopped or paused, or the sleep was cancelled")
    link.changed(uuid)


def restore(
    link: LibvirtConnection, uuid: str, prepare: Callable[[Any], None], progress: Progress = no_progress
) -> None:
    """Let a saved guest continue. Any other domain is left as it is."""

    def run(connection: Any) -> None:
        domain = link.find(connection, uuid)
        if domain is not None and domain.hasManagedSaveImage() and not domain.isActive():
            prepare(domain)
            domain.create()
            set_clock(link.libvirt, domain)

    if link.on_domain(uuid, lambda domain: domain.hasManagedSaveImage()):
        launch.follow(link, uuid, run, link.seconds_for(uuid, power_limits.WAKE), progress)

"""The faults. Each is a thread that begins its fault, waits, and ends it by repairing the hardware."""

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import wraps

from fleet.ledger.nodes import fencings
from fleet.model.access.actor import FLEET
from fleet.model.domains.domain import DomainState, StopCause
from fleet.model.errors import Conflict, DatabaseUnavailable, FleetError
from fleet.model.fencing.fencing import FenceAction
from fleet.model.nodes.node import Scheduling
from fleet.model.tasks.maintenance import MaintenanceState
from fleet.services.fencing import fence
from fleet.services.tasks import drain, maintenance
from tests.overlap.steps.base import ADMIN
from tests.overlap.year.defects import Defect
from tests.overlap.year.machine import Machine

PATIENCE_SECONDS = 600  # of an operator who waits for a host to empty
LOOK_SECONDS = 10
REBOOT_PAUSE_SECONDS = 5
FLAPS = 4
UNFLUSHED_SECONDS = 4
GENERAL_CUT_SECONDS = 120

FAULTS: dict[str, Callable[..., None]] = {}


def fault(function: Callable[..., None]) -> Callable[..., None]:
    FAULTS[function.__name__] = function
    return function


def command(function: Callable[..., None]) -> Callable[..., None]:
    """A fault for which a person uses fleet."""

    @wraps(function)
    def run(machine: Machine, seconds: int) -> None:
        serviced = machine.site.serviced_hosts
        if machine not in serviced:
            serviced.add(machine)
            function(machine, seconds)
            serviced.remove(machine)

    return fault(run)


def _suffer(machines: Sequence[Machine], defect: Defect, seconds: int) -> None:
    site = machines[0].site
    names = ", ".join(machine.name for machine in machines)
    for machine in machines:
        machine.defects[defect] += 1
        if defect is Defect.NO_POWER:
            machine.switch_off()
    site.note(f"{names}: {defect}")
    site.scheduler.wait_exactly(seconds)
    for machine in machines:
        machine.defects[defect] -= 1
        if defect is Defect.NO_POWER:
            _restart(machine)
    site.note(f"{names}: end of '{defect}'")


def _restart(machine: Machine) -> None:
    if not machine.is_kept_off:
        machine.switch_on()


@fault
def power_cut(machine: Machine, seconds: int) -> None:
    _suffer([machine], Defect.NO_POWER, seconds)


@fault
def general_power_cut(late: Machine, seconds: int) -> None:
    """One host stays without power for that much longer."""
    site = late.site
    flushed = site.db.sqlite.dump() if _may_lose_commits(late) else None
    site.scheduler.wait_exactly(UNFLUSHED_SECONDS)
    if flushed and _may_lose_commits(late):
        site.galera.flushed = (late, flushed)
    late.defects[Defect.NO_POWER] += 1
    _suffer(list(site.machines.values()), Defect.NO_POWER, GENERAL_CUT_SECONDS)
    late.defects[Defect.NO_POWER] -= 1
    power_cut(late, seconds)


def _may_lose_commits(late: Machine) -> bool:
    """The invariants rely on the commands of a person, so those are never lost."""
    return late in late.site.galera.synced and not late.site.serviced_hosts


@fault
def shutdown(machine: Machine, seconds: int) -> None:
    """As for heat. The BMC reads the host as off, until a technician switches it on."""
    machine.shut_down()
    machine.site.scheduler.wait_exactly(seconds)
    _restart(machine)
    machine.site.note(f"{machine.name}: end of its shutdown")


@fault
def hang(machine: Machine, seconds: int) -> None:
    """If the host still hangs in the end, a technician resets it."""
    if _hangs_for(machine, seconds):
        machine.switch_off()
        _restart(machine)
        machine.site.note(f"{machine.name} is reset")


@fault
def freeze(machine: Machine, seconds: int) -> None:
    """If the host still hangs in the end, it goes on as if nothing had happened."""
    if _hangs_for(machine, seconds):
        machine.is_hung = False
        machine.site.note(f"{machine.name} goes on")


def _hangs_for(machine: Machine, seconds: int) -> bool:
    if not machine.is_on or machine.is_hung:
        return False
    boots = machine.boots
    machine.is_hung = True
    machine.site.note(f"{machine.name} hangs")
    machine.site.scheduler.wait_exactly(seconds)
    return machine.is_hung and machine.boots == boots


@fault
def cut_off(machine: Machine, seconds: int) -> None:
    _suffer([machine], Defect.CUT_OFF, seconds)


@fault
def disk_hangs(machine: Machine, seconds: int) -> None:
    _suffer([machine], Defect.DISK_HANGS, seconds)


@fault
def disk_full(machine: Machine, seconds: int) -> None:
    _suffer([machine], Defect.DISK_FULL, seconds)


@fault
def lose_ceph(machine: Machine, seconds: int) -> None:
    _suffer([machine], Defect.NO_CEPH, seconds)


@fault
def lose_ceph_stuck(machine: Machine, seconds: int) -> None:
    """Only a block can free its guests."""
    machine.defects[Defect.STUCK_QEMU] += 1
    lose_ceph(machine, seconds)
    machine.defects[Defect.STUCK_QEMU] -= 1


@fault
def all_lose_ceph(machine: Machine, seconds: int) -> None:
    _suffer(list(machine.site.machines.values()), Defect.NO_CEPH, seconds)


@fault
def lose_uplink(machine: Machine, seconds: int) -> None:
    _suffer([machine], Defect.NO_UPLINK, seconds)


@fault
def silent_bmc(machine: Machine, seconds: int) -> None:
    _suffer([machine], Defect.SILENT_BMC, seconds)


def _flap(machine: Machine, defect: Defect, seconds: int) -> None:
    for _ in range(FLAPS):
        _suffer([machine], defect, seconds)
        machine.site.scheduler.wait_exactly(seconds)


@fault
def flapping_link(machine: Machine, seconds: int) -> None:
    _flap(machine, Defect.CUT_OFF, seconds)


@fault
def flapping_ceph(machine: Machine, seconds: int) -> None:
    _flap(machine, Defect.NO_CEPH, seconds)


@fault
def flapping_uplink(machine: Machine, seconds: int) -> None:
    _flap(machine, Defect.NO_UPLINK, seconds)


@fault
def crash_guest(machine: Machine, _seconds: int) -> None:
    running = [uuid for uuid, guest in machine.libvirt.guests.items() if guest.state is DomainState.RUNNING]
    if running and not machine.is_hung:
        machine.libvirt.halt(running[0], StopCause.CRASHED)
        machine.site.note(f"{machine.site.guests[running[0]]} crashes on {machine.name}")


def _step_clock(machine: Machine, step_seconds: int, seconds: int) -> None:
    machine.clock_offset_seconds += step_seconds
    machine.site.note(f"the clock of {machine.name} steps by {step_seconds} s")
    machine.site.scheduler.wait_exactly(seconds)
    machine.clock_offset_seconds -= step_seconds
    machine.site.note(f"the clock of {machine.name} is right again")


@fault
def clock_ahead(machine: Machine, seconds: int) -> None:
    _step_clock(machine, 3600, seconds)


@fault
def clock_behind(machine: Machine, seconds: int) -> None:
    _step_clock(machine, -3600, seconds)


@command
def planned_reboot(machine: Machine, _seconds: int) -> None:
    """What `patch.yml` does for one host."""
    site = machine.site
    ctx = site.api

    def is_ready() -> bool:
        return maintenance.latest(ctx).members[0].state is MaintenanceState.READY

    if not machine.is_reachable:
        return
    try:
        others = site.machines.keys() - {machine.name}
        maintenance.start(
            ctx, exclude=others, ignore_reserve=site.control_hosts == list(site.machines.values()), by=FLEET
        )
    except FleetError:
        return
    site.note(f"a maintenance of {machine.name} begins")
    if not _await(site, is_ready):
        with suppress(Conflict):  # it has ended
            _insist(site, lambda: maintenance.skip(ctx, machine.name, by="operator"))
        site.has_given_up_maintenance = True
        return
    machine.is_closed = True
    machine.shut_down()
    site.scheduler.wait_exactly(REBOOT_PAUSE_SECONDS)
    _restart(machine)
    while not machine.is_reachable:
        site.scheduler.wait(LOOK_SECONDS)
    machine.is_closed = False
    _insist(site, lambda: maintenance.done(ctx, machine.name, by="operator"))
    site.note(f"the maintenance of {machine.name} is done")


@command
def repair(machine: Machine, seconds: int) -> None:
    _repair(machine, seconds, machine.shut_down)


@command
def repair_after_fence(machine: Machine, seconds: int) -> None:
    """The person uses `fleet node fence`, and the power button only if that fails."""
    site = machine.site

    def switch_off() -> None:
        with suppress(FleetError):
            fence.request(site.api, machine.name, FenceAction.OFF, "operator")
            _await(site, lambda: not fencings.unfinished(site.db))
        machine.shut_down()

    _repair(machine, seconds, switch_off)


def _repair(machine: Machine, seconds: int, switch_off: Callable[[], None]) -> None:
    """A person drains the host and switches it off. Afterwards that person switches it on, and opens it."""
    site = machine.site
    ctx = site.api

    def is_empty() -> bool:
        return not any(guest.is_active for guest in machine.libvirt.guests.values())

    try:
        if machine.is_reachable:
            drain.start(ctx, drain.preview(ctx, machine.name), by="operator")
        else:
            drain.set_scheduling(ctx, machine.name, Scheduling.CORDONED, ADMIN)
    except FleetError:
        return
    machine.is_closed = True
    site.note(f"a person closes {machine.name}")
    if _await(site, is_empty):
        machine.is_kept_off = True
        switch_off()
        site.scheduler.wait_exactly(seconds)
        machine.is_kept_off = False
        machine.switch_on()
    _insist(site, lambda: drain.set_scheduling(ctx, machine.name, Scheduling.ENABLED, ADMIN))
    machine.is_closed = False
    machine.opened_at = site.clock()
    site.note(f"a person opens {machine.name}")


def _await(site, is_done: Callable[[], bool]) -> bool:
    deadline = site.clock() + PATIENCE_SECONDS
    while site.clock() < deadline:
        site.scheduler.wait(LOOK_SECONDS)
        with suppress(DatabaseUnavailable):
            if is_done():
                return True
    return False


def _insist(site, request: Callable[[], object]) -> None:
    while not site.galera.commits:
        site.scheduler.wait(LOOK_SECONDS)
    request()

"""What must hold throughout the year. Whether a guest runs, or could run, is judged from the models alone."""

import math
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from itertools import pairwise

from fleet.model.domains.domain import DomainState
from tests.overlap.violation import Violation
from tests.overlap.year.daemons import GUESTS_OF_HOST_MAX
from tests.overlap.year.defects import Defect
from tests.overlap.year.machine import Machine

RECOVERY_SECONDS = 600  # since the guest could run, and since the last change of a machine's health
NOTIFICATION_SECONDS = 900  # likewise, since it could not
HEALING_SECONDS = 2 * 3600  # a failing fence device is tested again after an hour
HOUR_SECONDS = 3600
DAY_SECONDS = 86_400
WEEK_SECONDS = 7 * DAY_SECONDS
DEPARTURES_MAX = 3
COMMON_CAUSE_SECONDS = 600  # for which fleet fences none of several silent hosts
SHUTDOWN_SECONDS = 1800  # likewise a host that has announced its shutdown
FENCINGS_PER_HOUR = 2
FENCED_AFTER_SECONDS_MIN = 15
WATCHFUL_STRIDE_SECONDS = 30  # while a time limit runs
_OF_CLOSED_NODE = {"node_cordoned", "node_failed_twice"}
_OF_PAST_EVENT = {"operation_failed", "own_operation_failed"}  # these are listed for a day
_OF_NO_FAULT = {"guests_unsaved"}  # this site has no snapshot policy


@dataclass
class _Wait:
    obstacle: str | None
    health: tuple
    since: float
    down_since: float


@dataclass
class _Failure:
    machine: Machine
    began_at: float
    ended_at: float = math.inf
    watched_seconds: float = 0  # with a database

    @property
    def may_be_fenced(self) -> bool:
        return self.watched_seconds >= FENCED_AFTER_SECONDS_MIN


class Invariants:
    def __init__(self, site) -> None:
        self.longest_recovery_seconds = 0.0
        self._site = site
        self._waits: dict[str, _Wait] = {}  # by the uuid of a guest that does not run
        self._health = ()  # of all machines
        self._health_changed_at = site.clock()
        self._failures: list[_Failure] = []
        self._present_failures: dict[Machine, _Failure] = {}

    def check(self) -> float:
        """Return how far the clock may stride."""
        site = self._site
        site.ceph.require_one_writer()
        self._note_failures()
        self._require_closed()
        health = tuple((machine.is_reachable, *sorted(+machine.defects)) for machine in site.machines.values())
        if health != self._health:
            self._health = health
            self._health_changed_at = site.clock()
        stride_seconds_max = math.inf
        for uuid in site.guests:
            if self._runs(uuid):
                self._waits.pop(uuid, None)
            elif self._is_owed_something(uuid):
                stride_seconds_max = WATCHFUL_STRIDE_SECONDS
        return stride_seconds_max

    def _is_owed_something(self, uuid: str) -> bool:
        """Whether the guest still waits for its recovery, or for a message."""
        site = self._site
        now = site.clock()
        obstacle = self._obstacle(uuid)
        health = self._health
        wait = self._waits.get(uuid)
        if wait is None or (wait.obstacle, wait.health) != (obstacle, health):
            wait = _Wait(obstacle, health, now, wait.down_since if wait else now)
            self._waits[uuid] = wait
        home = self._holder(uuid)
        subject = f"{site.guests[uuid]}, last on {home.name}"
        if obstacle is None:
            self.longest_recovery_seconds = max(self.longest_recovery_seconds, now - wait.since)
            if now - wait.since > RECOVERY_SECONDS:
                raise Violation("a guest that could run does not", subject)
            return True
        if not any(host.is_reachable for host in site.control_hosts):  # that is left to the monitor of the heartbeat
            return False
        # Within an hour, fleet does not name a condition a second time.
        if site.mailbox.has_named(self._cause(home), wait.down_since - HOUR_SECONDS):
            return False
        if now - wait.since > NOTIFICATION_SECONDS:
            raise Violation("no message names why a guest does not run", f"{subject}: {obstacle}")
        return True

    def _runs(self, uuid: str) -> bool:
        machine = self._site.ceph.owners[uuid]
        guest = machine.libvirt.guests.get(uuid)
        has_process = guest is not None and guest.state is DomainState.RUNNING
        is_stuck = machine.is_hung or uuid in machine.libvirt.refused_guests
        return has_process and not is_stuck and not machine.has(Defect.NO_CEPH, Defect.NO_UPLINK)

    def _holder(self, uuid: str) -> Machine:
        """A host that fell silent while the guest arrived may run it, so the guest depends on that host's fencing."""
        site = self._site
        silent = [machine for machine in site.machines.values() if not machine.is_reachable]
        arrivals = (machine for machine in silent if uuid in machine.libvirt.guests and not site.ceph.blocks(machine))
        return next(arrivals, site.ceph.owners[uuid])

    def _obstacle(self, uuid: str) -> str | None:
        """Return why the guest could not run. Each reason is physical, or a limit that the manual states."""
        home = self._holder(uuid)
        if not self._site.galera.commits:
            return "the database does not serve"
        if _is_sound(home):
            return None
        if home.is_closed:
            return "a person has closed its host"
        if not self._free_places(uuid):
            return "no other host can take it"
        migrates = home.is_reachable and home.has(Defect.NO_UPLINK) and not home.has(Defect.NO_CEPH)
        if migrates and not self._free_places(uuid, without=self._last_resorts()):
            return "only a host that has failed twice has room, and no migration goes there"
        if home.is_reachable and self._rests(uuid):
            return "it waits an hour, after three tries to move it within a day"
        obstacles = self._obstacles_on_live_host(home) if home.is_reachable else self._obstacles_to_fencing(home)
        return next(obstacles, None)

    def _rests(self, uuid: str) -> bool:
        now = self._site.clock()
        tries = [tried_at for tried_at in self._site.tries[uuid] if tried_at > now - DAY_SECONDS]
        return len(tries) >= DEPARTURES_MAX and now - max(tries[-1], self._health_changed_at) < HOUR_SECONDS

    def _free_places(self, uuid: str | None = None, *, without: Collection[Machine] = ()) -> int:
        site = self._site
        owners = site.ceph.owners
        avoided = [owners[replica] for replica in site.replicas] if uuid in site.replicas else []
        hosts = [host for host in site.machines.values() if _is_sound(host) and not host.is_closed]
        homes = list(owners.values())
        return sum(GUESTS_OF_HOST_MAX - homes.count(host) for host in hosts if host not in [*avoided, *without])

    def _last_resorts(self) -> list[Machine]:
        open_nodes = self._open_nodes()
        closed = [machine for name, machine in self._site.machines.items() if name not in open_nodes]
        return [machine for machine in closed if self._has_failed_twice_in_a_week(machine)]

    def _obstacles_on_live_host(self, home: Machine) -> Iterator[str]:
        if home.has_bad_disk and not home.has(Defect.NO_CEPH):
            yield "its host cannot write to its system disk"
        reporting = [machine for machine in self._site.machines.values() if machine.is_reachable]
        for defect in (Defect.NO_CEPH, Defect.NO_UPLINK):
            working = [machine for machine in reporting if not machine.has(defect)]
            if home.has(defect) and 2 * len(working) <= len(reporting):
                yield f"most hosts have {defect}"

    def _obstacles_to_fencing(self, home: Machine) -> Iterator[str]:
        site = self._site
        now = site.clock()
        if all(host.has(Defect.NO_CEPH) for host in site.control_hosts if host.is_reachable):
            yield "no control host can block its host in Ceph"
        if not home.is_on and not home.has(Defect.NO_POWER, Defect.SILENT_BMC):
            return  # its BMC reads it as off, so a fencing harms no guest
        if now - home.shutdown_began_at < SHUTDOWN_SECONDS:
            yield "its host may still be shutting down, or booting"
        own = self._present_failures[home]
        if list(site.ceph.owners.values()).count(home) > self._free_places():
            yield "some guests of its host could not restart"
        silent = len(self._present_failures)
        if silent > 1 and (now - own.began_at < COMMON_CAUSE_SECONDS or 2 * silent > len(site.machines)):
            yield "several hosts are silent"
        recent = [other for other in self._failures if other is not own and other.ended_at > now - HOUR_SECONDS]
        if sum(other.may_be_fenced for other in recent) >= FENCINGS_PER_HOUR:
            yield "FENCE_MAX_PER_HOUR may be used up"

    def _cause(self, home: Machine) -> str:
        """Return a pattern for the text that names it."""
        if not self._site.galera.commits:
            return "has no database"
        if not home.is_reachable:
            return f"ID: (node_missing|guests_unreachable):{home.name}|{home.name} stopped answering"
        patterns = {
            Defect.NO_CEPH: "ID: pool_offline",
            Defect.NO_UPLINK: "ID: network_",
            Defect.DISK_HANGS: f"ID: node_in_error:{home.name}",
            Defect.DISK_FULL: f"ID: node_in_error:{home.name}",
        }
        return "|".join(pattern for defect, pattern in patterns.items() if home.has(defect))

    def _note_failures(self) -> None:
        site = self._site
        for machine in site.machines.values():
            failure = self._present_failures.get(machine)
            if failure is None and not machine.is_reachable:
                self._present_failures[machine] = _Failure(machine, site.clock())
                self._failures.append(self._present_failures[machine])
            elif failure is not None and machine.is_reachable:
                self._present_failures.pop(machine).ended_at = site.clock()
            elif failure is not None and site.galera.commits and not machine.is_closed:
                failure.watched_seconds += site.scheduler.stride_seconds

    def _require_closed(self) -> None:
        for name in self._open_nodes():
            if self._site.machines[name].is_closed:
                raise Violation("fleet opened a host that a person had closed", name)

    def _open_nodes(self) -> list[str]:
        return [row.name for row in self._site.db.rows("SELECT name FROM nodes WHERE scheduling = 'enabled'")]

    def unhealed(self) -> Iterator[str]:
        """Name what is left, when all faults have ended."""
        site = self._site
        repeaters = {name for name, machine in site.machines.items() if self._has_failed_twice_in_a_week(machine)}
        yield from (f"{name} does not run" for uuid, name in site.guests.items() if not self._runs(uuid))
        for name, machine in site.machines.items():
            if not machine.is_reachable:
                yield f"{name} is down"
            if site.ceph.blocks(machine):
                yield f"{name} is blocked"
        closed = site.machines.keys() - self._open_nodes()
        yield from (f"{name} is closed" for name in sorted(closed - repeaters))
        for name in sorted(closed & repeaters):
            if not site.mailbox.has_named(rf"ID: \w+:{name}", site.clock()):
                yield f"no message says that {name} stays closed"
        for row in site.db.rows("SELECT id FROM conditions WHERE ended_at IS NULL"):
            kind, _colon, key = row.id.partition(":")
            follows_from_closing = kind == "cannot_lose_host" or (kind in _OF_CLOSED_NODE and key in closed)
            is_given_up = kind == "maintenance_stuck" and site.has_given_up_maintenance
            if not (closed and follows_from_closing) and not is_given_up and kind not in _OF_PAST_EVENT | _OF_NO_FAULT:
                yield f"the condition {row.id} lasts"

    def _has_failed_twice_in_a_week(self, machine: Machine) -> bool:
        failures = [
            failure
            for failure in self._failures
            if failure.machine is machine and failure.may_be_fenced and failure.ended_at > machine.opened_at
        ]
        return any(later.began_at - earlier.ended_at < WEEK_SECONDS for earlier, later in pairwise(failures))


def _is_sound(machine: Machine) -> bool:
    return machine.is_reachable and not machine.has_bad_disk and not machine.has(Defect.NO_CEPH, Defect.NO_UPLINK)

"""A model of the three Galera members, as the role sets them up for the checklist.

| event                                   | result                                                          |
|-----------------------------------------|-----------------------------------------------------------------|
| a member is lost, or its disk is full   | a pause, and perhaps another writer, with its own clock         |
| a member's disk hangs                   | no commit, until the member is ended; that needs two others     |
| fewer than two members are left         | no service, until all three are back, or two for ten minutes    |
| two start alone after a power cut       | the last commits are lost, if the third had taken part in them  |
"""

from collections.abc import Iterator
from contextlib import contextmanager

from sqlalchemy import make_url

from fleet.ledger.db.replication import ClockOffset, Member
from fleet.model.errors import DatabaseUnavailable
from tests.overlap.ledger import Dump, MemoryDatabase
from tests.overlap.year.defects import Defect
from tests.overlap.year.machine import Machine

FAILOVER_SECONDS = 8
JOIN_SECONDS = 15
STALL_SECONDS = 30
WAIT_SECONDS = 600
PORT = 3306


class Galera:
    def __init__(self, site) -> None:
        self.synced: list[Machine] = []  # the first is the writer
        self.epoch = 0  # each start without a member raises it
        self.flushed: tuple[Machine, Dump] | None = None  # a member, and what the others had on disk at a power cut
        self._site = site
        self._paused_until = 0.0
        self._since: dict[object, float] = {}

    @property
    def serves(self) -> bool:
        return bool(self.synced) and self._site.clock() >= self._paused_until

    @property
    def commits(self) -> bool:
        return self.serves and not any(member.has(Defect.DISK_HANGS) for member in self.synced)

    def step(self) -> None:
        members = self._site.control_hosts
        before = self.synced
        staying = [member for member in before if member.is_reachable and not member.has(Defect.DISK_FULL)]
        healthy = [member for member in staying if not member.has(Defect.DISK_HANGS)]
        if self._has_lasted("stall", STALL_SECONDS, len(staying) > len(healthy) >= 2):
            staying = healthy
        if len(staying) < len(before):
            self._paused_until = self._site.clock() + FAILOVER_SECONDS
        if len(staying) < 2:
            staying = []
        present = [
            member
            for member in members
            if self._has_lasted(member, JOIN_SECONDS, member.is_reachable and not member.has_bad_disk)
        ]
        has_waited = self._has_lasted("wait", WAIT_SECONDS, not staying and len(present) >= 2)
        if staying or has_waited or len(present) == len(members):
            staying += [member for member in present if member not in staying]
        if staying and not before:
            self._start(staying)
        self.synced = staying
        if staying != before:
            self._site.record(f"Galera has {', '.join(member.name for member in staying) or 'no majority'}")

    def _start(self, members: list[Machine]) -> None:
        if len(members) < len(self._site.control_hosts):
            self.epoch += 1
        if self.flushed is not None:
            newest, dump = self.flushed
            self.flushed = None
            if newest not in members:
                self._site.lose_commits(dump)

    def _has_lasted(self, subject: object, seconds: float, is_true: bool) -> bool:
        if not is_true:
            self._since.pop(subject, None)
            return False
        if subject not in self._since:
            self._since[subject] = self._site.clock()
            self._site.scheduler.set_alarm(seconds)
        return self._site.clock() - self._since[subject] >= seconds

    def states(self, _urls=None) -> dict[str, Member | None]:
        """Stands in for `replication.read`."""
        return {f"{member.address}:{PORT}": self._state(member) for member in self._site.control_hosts}

    def _state(self, member: Machine) -> Member | None:
        if member not in self.synced or not self._site.is_caller_connected():
            return None
        return Member(
            serves=True,
            cluster_size=len(self.synced),
            is_paused=self.serves and not self.commits,
            stalls_cluster=member.has(Defect.DISK_HANGS),
            clock=ClockOffset(member.clock_offset_seconds, member.clock_offset_seconds),
        )


class GaleraDatabase(MemoryDatabase):
    def __init__(self, site) -> None:
        super().__init__(site.clock)
        self.urls = [make_url(f"mysql://{member.address}:{PORT}/fleet") for member in site.control_hosts]
        self._site = site

    def now_ms(self) -> int:
        """The ledger reads the clock of Galera's writer."""
        synced = self._site.galera.synced
        return self.clock.now_ms + (synced[0].clock_offset_seconds * 1000 if synced else 0)

    @contextmanager
    def read(self) -> Iterator[object]:
        self._require(self._site.galera.serves)
        yield self._connection

    def _attempt(self, work, callbacks):
        self._require(self._site.galera.commits)
        return super()._attempt(work, callbacks)

    def _require(self, is_available: bool) -> None:
        if self._site.scheduler.current is not None and not (is_available and self._site.is_caller_connected()):
            raise DatabaseUnavailable("no member of the database serves")

"""Leader election: leases with a number that grows with each holder, timed by the database's clock.

A named lock would not work: it is local to one server of a cluster, and a frozen process would keep it.

The jobs of the API's account have a table of their own, so that this account cannot touch the reconciler's lease.
"""

from collections.abc import Callable
from dataclasses import asdict, dataclass
from typing import Concatenate, Final, ParamSpec, TypeVar

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import FreshSelect, Sql

P = ParamSpec("P")
R = TypeVar("R")

AHEAD_US_MIN: Final = 1_000_000  # a stored time that is less far in the future needs no correction

JOB: Final = "job:"  # begins the name of a lease in `job_leases`

_OWN = "WHERE name = :name AND holder = :holder AND generation = :number"
_EXPIRY = "{now} + :seconds * 1000000"


class _Table:
    def __init__(self, table: str) -> None:
        self.create = Sql(f"INSERT {{ignore}} INTO {table} (name) VALUES (:name)")
        self.take = Sql(f"""
            UPDATE {table} SET holder = :holder, generation = generation + 1, expires_at = {_EXPIRY}
            WHERE name = :name AND expires_at <= {{now}}
        """)
        self.number = Sql(f"SELECT generation FROM {table} WHERE name = :name")
        self.holder = Sql(f"SELECT holder FROM {table} WHERE name = :name AND expires_at > {{now}}")
        self.left = Sql(f"SELECT expires_at - {{now}} AS left_us FROM {table} WHERE name = :name")
        self.shorten = Sql(f"UPDATE {table} SET expires_at = {{least}}(expires_at, {_EXPIRY}) WHERE name = :name")
        self.renew = Sql(f"UPDATE {table} SET expires_at = {_EXPIRY} {_OWN}")
        self.drop = Sql(f"UPDATE {table} SET expires_at = 0 {_OWN}")
        self.held = FreshSelect(
            f"SELECT 1 FROM {table} WHERE name = :name AND generation = :number AND expires_at > {{now}} {{share}}"
        )


_LEADERS = _Table("leases")
_JOBS = _Table("job_leases")


def _table_of(name: str) -> _Table:
    return _JOBS if name.startswith(JOB) else _LEADERS


@dataclass(frozen=True, slots=True)
class LeaderLease:
    name: str
    holder: str
    number: int


class LeaseLost(Exception):
    """The lease expired or has another holder. The former holder must not write."""


def acquire(db: Database, name: str, holder: str, seconds: int) -> LeaderLease | None:
    """Take the lease, or return None if it is held."""
    table = _table_of(name)

    def take(conn: Connection) -> LeaderLease | None:
        # An INSERT that finds the row takes a shared lock, and two of those deadlock in the UPDATE.
        if table.number.scalar(conn, name=name) is None:
            table.create.run(conn, name=name)
        taken = table.take.run(conn, name=name, holder=holder, seconds=seconds).rowcount
        return LeaderLease(name, holder, table.number.scalar(conn, name=name)) if taken else None

    return db.unit(take)


def acquire_when_free(db: Database, name: str, holder: str, seconds: int) -> LeaderLease | None:
    """`acquire` for a standby, which asks often. All holders take the lease for `seconds`.

    So a lease with more time left was written by a clock that was ahead, and it lasts `seconds` from now.
    """
    # The read spares a standby a transaction, which every member of a Galera cluster would flush.
    left_us = _table_of(name).left.scalar(db, name=name) or 0
    if left_us > seconds * 1_000_000 + AHEAD_US_MIN:
        db.unit(lambda conn: _table_of(name).shorten.run(conn, name=name, seconds=seconds))
    return None if left_us > 0 else acquire(db, name, holder, seconds)


def holder_of(db: Database, name: str) -> str | None:
    """Return None if the lease is free. The answer grants nothing; `check` does."""
    holder: str | None = _table_of(name).holder.scalar(db, name=name)
    return holder


def renew(db: Database, lease: LeaderLease, seconds: int) -> bool:
    return db.unit(lambda conn: _table_of(lease.name).renew.run(conn, asdict(lease), seconds=seconds).rowcount) == 1


def drop(db: Database, lease: LeaderLease) -> None:
    db.unit(lambda conn: _table_of(lease.name).drop.run(conn, asdict(lease)))


def check(conn: Connection, lease: LeaderLease) -> None:
    """Take a shared lock on the lease, the first in the lock order, or raise `LeaseLost`."""
    if not _table_of(lease.name).held.first(conn, name=lease.name, number=lease.number):
        raise LeaseLost(lease.name)


def under_lease(
    db: Database, lease: LeaderLease, work: Callable[Concatenate[Connection, P], R], *args: P.args, **kw: P.kwargs
) -> R:
    """Run `work` in a transaction that commits only under this lease."""

    def run(conn: Connection) -> R:
        check(conn, lease)
        return work(conn, *args, **kw)

    return db.unit(run)


def in_batches(db: Database, lease: LeaderLease, work: Callable[[Connection], int], size: int, batches_max: int) -> int:
    """Repeat `work` under the lease until it handles fewer than `size` rows. Return the total."""
    total = 0
    for _ in range(batches_max):
        count = under_lease(db, lease, work)
        total += count
        if count < size:
            break
    return total

"""Leader election: leases with a number that grows with each holder, timed by the database's clock.

A named lock would not work: it is local to one server of a cluster, and a frozen process would keep it.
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

CREATE = Sql("INSERT {ignore} INTO leases (name) VALUES (:name)")
TAKE = Sql("""
    UPDATE leases SET holder = :holder, number = number + 1, expires_at = {now} + :seconds * 1000000
    WHERE name = :name AND expires_at <= {now}
""")
NUMBER = Sql("SELECT number FROM leases WHERE name = :name")
HOLDER = Sql("SELECT holder FROM leases WHERE name = :name AND expires_at > {now}")
LEFT = Sql("SELECT expires_at - {now} AS left_us FROM leases WHERE name = :name")
SHORTEN = Sql("UPDATE leases SET expires_at = {least}(expires_at, {now} + :seconds * 1000000) WHERE name = :name")
_OWN = " WHERE name = :name AND holder = :holder AND number = :number"
RENEW = Sql("UPDATE leases SET expires_at = {now} + :seconds * 1000000" + _OWN)
DROP = Sql("UPDATE leases SET expires_at = 0" + _OWN)
HELD = FreshSelect("SELECT 1 FROM leases WHERE name = :name AND number = :number AND expires_at > {now} {share}")


@dataclass(frozen=True, slots=True)
class LeaderLease:
    name: str
    holder: str
    number: int


class LeaseLost(Exception):
    """The lease expired or has another holder. The former holder must not write."""


def acquire(db: Database, name: str, holder: str, seconds: int) -> LeaderLease | None:
    """Take the lease, or return None if it is held."""

    def take(conn: Connection) -> LeaderLease | None:
        # An INSERT that finds the row takes a shared lock, and two of those deadlock in the UPDATE.
        if NUMBER.scalar(conn, name=name) is None:
            CREATE.run(conn, name=name)
        taken = TAKE.run(conn, name=name, holder=holder, seconds=seconds).rowcount
        return LeaderLease(name, holder, NUMBER.scalar(conn, name=name)) if taken else None

    return db.unit(take)


def acquire_when_free(db: Database, name: str, holder: str, seconds: int) -> LeaderLease | None:
    """`acquire` for a standby, which asks often. All holders take the lease for `seconds`.

    So a lease with more time left was written by a clock that was ahead, and it lasts `seconds` from now.
    """
    # The read spares a standby a transaction, which every member of a Galera cluster would flush.
    left_us = LEFT.scalar(db, name=name) or 0
    if left_us > seconds * 1_000_000 + AHEAD_US_MIN:
        db.unit(lambda conn: SHORTEN.run(conn, name=name, seconds=seconds))
    return None if left_us > 0 else acquire(db, name, holder, seconds)


def holder_of(db: Database, name: str) -> str | None:
    """Return None if the lease is free. The answer grants nothing; `check` does."""
    holder: str | None = HOLDER.scalar(db, name=name)
    return holder


def renew(db: Database, lease: LeaderLease, seconds: int) -> bool:
    return db.unit(lambda conn: RENEW.run(conn, asdict(lease), seconds=seconds).rowcount) == 1


def drop(db: Database, lease: LeaderLease) -> None:
    db.unit(lambda conn: DROP.run(conn, asdict(lease)))


def check(conn: Connection, lease: LeaderLease) -> None:
    """Take a shared lock on the lease, the first in the lock order, or raise `LeaseLost`."""
    if not HELD.first(conn, name=lease.name, number=lease.number):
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

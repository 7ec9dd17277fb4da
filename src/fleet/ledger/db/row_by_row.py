"""Work on many rows, a transaction for each: a row that is locked or wrong is reported, and the others go on."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Final, Generic, TypeVar

from fleet.ledger.claims.claim_charges import is_contended
from fleet.ledger.records.leases import LeaseLost
from fleet.model.errors import DatabaseUnavailable

T = TypeVar("T")
R = TypeVar("R")

LOCKED_MAX: Final = 3
"""So many rows may be found locked by others, each waited for, before the rest is left to the next call."""


@dataclass(frozen=True, slots=True)
class Stuck(Generic[T]):
    """A row that stays as it is, and why."""

    row: T
    error: Exception


@dataclass(frozen=True, slots=True)
class Worked(Generic[T, R]):
    """What the work on each row returned, and the rows on which it failed."""

    done: tuple[R, ...] = ()
    stuck: tuple[Stuck[T], ...] = ()


def work_on_each(rows: Iterable[T], work: Callable[[T], R]) -> Worked[T, R]:
    """Do `work` on each row, whatever becomes of the others.

    Raises:
        LeaseLost: another leads now.
        DatabaseUnavailable: the database is away, or too many rows are locked.
    """
    done, stuck, locked = list[R](), list[Stuck[T]](), 0
    for row in rows:
        try:
            done.append(work(row))
        except LeaseLost:
            raise
        except DatabaseUnavailable as error:
            locked += 1
            if not is_contended(error) or locked > LOCKED_MAX:
                raise
            stuck.append(Stuck(row, error))
        except Exception as error:  # noqa: BLE001  # one bad row is reported, and the others go on
            stuck.append(Stuck(row, error))
    return Worked(tuple(done), tuple(stuck))

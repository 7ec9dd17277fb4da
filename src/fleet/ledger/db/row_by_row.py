"""Loops over many rows, in which one locked or invalid row does not stop the others."""

from collections.abc import Callable, Iterable, Sequence
from typing import Generic, NamedTuple, TypeVar

from fleet.ledger.db.driver_errors import is_contended
from fleet.ledger.records.control_plane.leases import LeaseLost
from fleet.model.errors import DatabaseUnavailable

T = TypeVar("T")
R = TypeVar("R")
LOCKED_MAX = 3  # each locked row costs a wait, so the loop gives up after this many


class Stuck(NamedTuple, Generic[T]):
    row: T
    error: Exception


def work_on_each(rows: Iterable[T], work: Callable[[T], R]) -> tuple[list[R], list[Stuck[T]]]:
    """Return the results, and the rows that failed. A lost lease or an unavailable database ends the loop."""
    results = []
    stuck = []
    locked = 0
    for row in rows:
        try:
            results.append(work(row))
        except LeaseLost:
            raise
        except DatabaseUnavailable as error:
            locked += 1
            if not is_contended(error) or locked > LOCKED_MAX:
                raise
            stuck.append(Stuck(row, error))
        except Exception as error:  # noqa: BLE001  # returned to the caller
            stuck.append(Stuck(row, error))
    return results, stuck


def chunks(rows: Sequence[T], size: int) -> list[Sequence[T]]:
    return [rows[start : start + size] for start in range(0, len(rows), size)]


def work_in_chunks(rows: Sequence[T], size: int, work: Callable[[Sequence[T]], object]) -> int:
    """Work on chunks, and then row by row on those that failed. Return the number of rows that succeeded."""
    _, stuck_chunks = work_on_each(chunks(rows, size), work)
    _, stuck_rows = work_on_each([[row] for chunk, _ in stuck_chunks for row in chunk], work)
    return len(rows) - len(stuck_rows)

"""The first rows of a result, with the number of all."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Generic, Self, TypeVar

from fleet.ledger.db.statements import Record

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Excerpt(Generic[T]):
    items: Sequence[T] = ()
    total: int = 0

    @classmethod
    def of(cls, rows: Sequence[Record], item_of: Callable[[Record], T]) -> Self:
        """Each row has the column `COUNT(*) OVER () AS total`."""
        return cls([item_of(row) for row in rows], rows[0]["total"] if rows else 0)

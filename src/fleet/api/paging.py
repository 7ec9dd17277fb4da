"""Pages of lists, and their cursors."""

import re
from collections.abc import Callable, Sequence
from typing import Annotated, Final, Generic, TypeVar

from fastapi import Query
from pydantic import BaseModel, Field

from fleet.api.schemas import ResponseModel
from fleet.model.input_errors import invalid
from fleet.model.request import is_name

NUMBER: Final = r"(\d{1,18})"
POSITION: Final = rf"{NUMBER}\.([0-9a-f-]{{36}})"
_BAD_CURSOR: Final = "is not a cursor of this list; pass `next_cursor` of the previous page unchanged"

A = TypeVar("A", bound=ResponseModel)
R = TypeVar("R")


class Page(BaseModel, Generic[A], coerce_numbers_to_str=True, defer_build=True):
    """One page of a list. `next_cursor` is null on the last page."""

    items: list[A]
    next_cursor: str | None


class Paging(BaseModel):
    limit: int = Field(100, ge=1, le=1000, description="maximum number of items")
    cursor: str | None = Field(None, max_length=128, description="`next_cursor` of the previous page")

    def match(self, pattern: str) -> re.Match[str] | None:
        """Parse the cursor. Return None for the first page."""
        if self.cursor is None:
            return None
        if found := re.fullmatch(pattern, self.cursor, re.ASCII):
            return found
        raise invalid("cursor", _BAD_CURSOR)

    def position(self) -> tuple[int, str] | None:
        """Return the cursor of a list ordered by age: time and uuid."""
        found = self.match(POSITION)
        return (int(found[1]), found[2]) if found else None

    def number(self) -> int | None:
        found = self.match(NUMBER)
        return int(found[1]) if found else None

    def last_name(self) -> str:
        if self.cursor is not None and not is_name(self.cursor):
            raise invalid("cursor", _BAD_CURSOR)
        return self.cursor or ""

    def page(self, records: Sequence[R], show: Callable[[R], A], cursor_of: Callable[[R], str]) -> Page[A]:
        """Build a page from up to `limit + 1` records. The extra record shows that another page follows."""
        next_cursor = cursor_of(records[self.limit - 1]) if len(records) > self.limit else None
        return Page(items=[show(record) for record in records[: self.limit]], next_cursor=next_cursor)


PagingQuery = Annotated[Paging, Query()]

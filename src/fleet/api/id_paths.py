"""The id in the path of an object that has no name, such as a task: a uuid, or a short id."""

import contextlib
from typing import Annotated, Any
from uuid import UUID

from pydantic import Field, PlainValidator

from fleet.ledger.records import short_ids
from fleet.model.access.reach import Reach
from fleet.model.base.short_ids import CHARACTERS_MIN, is_short_id
from fleet.model.errors import NoSuch
from fleet.services.base.context import Context


def _uuid_or_short_id(value: Any) -> UUID | str:
    if isinstance(value, str):
        with contextlib.suppress(ValueError):
            return UUID(value)
        if is_short_id(value):
            return value
    raise ValueError(f"is not a uuid, nor the first {CHARACTERS_MIN} or more characters of one")


IdPath = Annotated[
    UUID | str,
    PlainValidator(_uuid_or_short_id, json_schema_input_type=str),
    Field(description=f"the uuid, or its first {CHARACTERS_MIN} or more characters"),
]


def resolve_id(ctx: Context, kind: short_ids.Kind, given: UUID | str, reach: Reach | None = None) -> str:
    """Return a uuid unchecked. Look a short id up within the caller's `reach`, so that no foreign id is revealed."""
    if isinstance(given, UUID):
        return str(given)
    uuid = short_ids.whole_id(ctx.database, kind, given, reach)
    if uuid is None:
        raise NoSuch(kind)
    return uuid

"""Turns the API's JSON into dataclasses."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, fields
from datetime import datetime
from functools import cache
from types import NoneType, UnionType
from typing import Any, Self, get_args, get_origin

from fleet.client.errors import Remedy, UnexpectedResponse

Reader = Callable[[Any], Any]


@dataclass(frozen=True, kw_only=True)
class Record:
    """`raw` is the JSON, with any fields of a later release. A field that an answer leaves out is None or empty."""

    raw: dict[str, Any] = field(default_factory=dict, repr=False, compare=False)

    @classmethod
    def of(cls, document: Mapping[str, Any]) -> Self:
        record: type = cls  # mypy does not take `type[Self]` for hashable
        try:
            values = {name: read(document.get(key)) for name, key, read in _readers(record)}
        except (AttributeError, TypeError, ValueError):  # their text could quote a key
            raise UnexpectedResponse(f"the answer is not that of fleet: it holds no {cls.__name__}") from None
        return cls(raw=dict(document), **values)


@cache
def _readers(record: type[Record]) -> list[tuple[str, str, Reader]]:
    """Return each field's name, its key in the JSON, and the function that reads its value."""
    declared = (attribute for attribute in fields(record) if attribute.name != "raw")
    return [
        (attribute.name, attribute.metadata.get("key", attribute.name), _reader(attribute.type))
        for attribute in declared
    ]


def _reader(kind: Any) -> Reader:
    origin = get_origin(kind)
    if origin is UnionType:
        (present,) = set(get_args(kind)) - {NoneType}
        read = _reader(present)
        return lambda value: None if value is None else read(value)
    if origin is list:
        read = _reader(get_args(kind)[0])
        return lambda value: [read(item) for item in value or ()]
    if origin is dict:
        read = _reader(get_args(kind)[1])
        return lambda value: {key: read(item) for key, item in (value or {}).items()}
    if kind is Any:
        return lambda value: value
    if kind is datetime:
        return lambda value: None if value is None else datetime.fromisoformat(value)
    if issubclass(kind, Record | Remedy):
        return lambda value: kind.of(value or {})
    return lambda value: kind() if value is None else value

"""The base of the types that read and write the JSON of operations, tasks and moves. A field's name is its key.

| a field                                  | `stored` writes                            |
|------------------------------------------|--------------------------------------------|
| is as `of` has read it                   | what was read, or nothing if it was absent |
| has its default, and is not `ALWAYS`     | nothing                                    |
| has any other value                      | that value                                 |
| is unknown: it belongs to another type   | what was read                              |

Nothing is validated, because only fleet writes these documents.
"""

from collections.abc import Callable, Mapping
from dataclasses import Field, dataclass, field, fields
from functools import cache
from typing import Any, Final, Self

ALWAYS: Final = {"always": True}  # the metadata of a field that is stored even with its default


def converted(read: Callable[[Any], Any], write: Callable[[Any], Any]) -> dict[str, Any]:
    """Return the metadata of a field whose value is not plain JSON."""
    return {"read": read, "write": write}


@dataclass(frozen=True, kw_only=True)
class StoredForm:
    _origin: Mapping[str, Any] | None = field(default=None, compare=False, repr=False)  # `replace` passes it on

    @classmethod
    def of(cls, stored: Mapping[str, Any]) -> Self:
        known = cls._fields()
        values = {name: _convert(known[name], "read", value) for name, value in stored.items() if name in known}
        return cls(_origin=stored, **values)

    def stored(self) -> dict[str, Any]:
        document = dict(self._origin or {})
        as_read = None if self._origin is None else self.of(self._origin)
        for name, declared in self._fields().items():
            value = getattr(self, name)
            if as_read is not None and value == getattr(as_read, name):
                continue
            if value == declared.default and not declared.metadata.get("always"):
                document.pop(name, None)
            else:
                document[name] = _convert(declared, "write", value)
        return document

    def by_name(self) -> dict[str, Any]:
        """Return the value of each field, with the defaults."""
        return {name: getattr(self, name) for name in self._fields()}

    @classmethod
    def key(cls, name: str) -> str:
        """Return a field's key, for SQL. Raises KeyError if the type has no such field."""
        return cls._fields()[name].name

    @classmethod
    def path(cls, name: str) -> str:
        """Return a field's JSON path, for SQL."""
        return f"$.{cls.key(name)}"

    @classmethod
    @cache
    def _fields(cls) -> dict[str, Field[Any]]:
        return {declared.name: declared for declared in fields(cls) if declared.name != "_origin"}


def _convert(declared: Field[Any], direction: str, value: Any) -> Any:
    conversion = declared.metadata.get(direction)
    return value if conversion is None or value is None else conversion(value)

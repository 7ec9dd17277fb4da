"""The attributes of a resource: arguments, which a configuration sets, and outputs, which fleet sets.

A state holds no null for an argument that is left out, but its default. That lets a plan keep the stored value
whenever the configuration means the same, which Terraform allows only for a value that is not null.
"""

import json
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from enum import Enum, auto
from typing import Any, Final

from msgpack import ExtType
from tf.gen import tfplugin_pb2 as pb
from tf.schema import Attribute
from tf.types import Bool, List, Map, Number, String, TfType, Unknown

from fleet.model.errors import InvalidRequest

State = dict[str, Any]

TEXT: Final = String()
NUMBER: Final = Number()
BOOLEAN: Final = Bool()
TEXTS: Final = List(TEXT)
TEXT_MAP: Final = Map(TEXT)
NUMBER_MAP: Final = Map(NUMBER)


class Change(Enum):
    """What another value does to an existing object."""

    IN_PLACE = auto()
    REPLACES = auto()
    REFUSED = auto()
    IGNORED = auto()  # the argument applies only to the create


class Record(TfType):
    """An object whose fields are all optional. `tf` has no such type."""

    def __init__(self, **fields: TfType) -> None:
        self.fields = fields

    def encode(self, value: Any) -> Any:
        return value

    def decode(self, value: Any) -> Any:
        return value

    def tf_type(self) -> bytes:
        return json.dumps(["object", {name: json.loads(kind.tf_type()) for name, kind in self.fields.items()}]).encode()


class _RecordMapAttribute(Attribute):
    def to_pb(self) -> pb.Schema.Attribute:
        """Only a nested type lets a configuration leave out fields."""
        assert isinstance(self.type, Map)
        assert isinstance(self.type.element_type, Record)
        fields = [Attribute(name, kind, optional=True).to_pb() for name, kind in self.type.element_type.fields.items()]
        message = super().to_pb()
        message.ClearField("type")
        message.nested_type.CopyFrom(pb.Schema.Object(attributes=fields, nesting=pb.Schema.Object.MAP))
        return message


@dataclass(frozen=True, slots=True)
class Argument:
    name: str
    type: TfType
    change: Change
    description: str
    default: Any = None  # None: it is required; Unknown: fleet chooses, and an existing object keeps its value
    meaning: Callable[[Any], Any] = lambda value: value  # equal for all spellings of a value
    sensitive: bool = False

    def wanted(self, config: Mapping[str, Any]) -> Any:
        return self.default if config[self.name] is None else config[self.name]

    @property
    def record(self) -> Record | None:
        """The type of its entries, if it is a map of records."""
        entry = self.type.element_type if isinstance(self.type, Map) else None
        return entry if isinstance(entry, Record) else None

    def upgraded(self, stored: Any) -> Any:
        """Return the value for a state of another release, which may lack the argument or a field of its records.

        A null would differ from the default, and so plan a replacement when no read comes first.
        """
        if stored is None:
            return None if self.default is Unknown else self.default
        if self.record is None:
            return stored
        fields = self.record.fields
        return {key: entry and {name: entry.get(name) for name in fields} for key, entry in stored.items()}

    def is_same(self, stored: Any, other: Any) -> bool:
        if stored is None or other is None or not is_known([stored, other]):
            return False
        try:
            return bool(stored == other or self.meaning(stored) == self.meaning(other))
        except (ValueError, InvalidRequest):  # the resource's check, or the API, says what is wrong with it
            return False

    def schema(self) -> Attribute:
        kind = Attribute if self.record is None else _RecordMapAttribute
        is_optional = self.default is not None
        return kind(
            self.name,
            self.type,
            self.description,
            required=not is_optional,
            optional=is_optional,
            computed=is_optional,
            sensitive=self.sensitive,
        )


def output(name: str, kind: TfType, description: str) -> Attribute:
    return Attribute(name, kind, description, computed=True)


def is_known(value: Any) -> bool:
    """`tf` leaves an unknown value undecoded if Terraform knows something about it, such as a string's prefix."""
    if value is Unknown or isinstance(value, ExtType):
        return False
    if isinstance(value, dict):
        return all(map(is_known, value.values()))
    if isinstance(value, list):
        return all(map(is_known, value))
    return True


def without_nulls(value: Any) -> Any:
    """Drop the nulls of maps and lists. In a configuration, `cond ? x : null` leaves an entry out."""
    if isinstance(value, dict):
        return {key: without_nulls(item) for key, item in value.items() if item is not None}
    if isinstance(value, list):
        return [without_nulls(item) for item in value if item is not None]
    return value

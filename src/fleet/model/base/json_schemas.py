"""What the OpenAPI document says where it cannot be derived from a field's type. Nothing here validates a request."""

from dataclasses import dataclass
from datetime import datetime
from typing import Annotated, Any

from pydantic import BaseModel, ConfigDict, Field, GetJsonSchemaHandler, TypeAdapter
from pydantic.json_schema import JsonSchemaValue
from pydantic_core import CoreSchema

from fleet.model.scheduling.affinity import ENTRIES_MAX
from fleet.model.scheduling.rules import GROUP_DEPTH_MAX, RULE_TAGS_MAX, RULES_MAX, Operator, Resource


@dataclass(frozen=True)
class DocumentedAs:
    """The last annotation of a field: it has the schema of `shape`, which is only built for the document."""

    shape: Any

    def __get_pydantic_json_schema__(self, _own: CoreSchema, handler: GetJsonSchemaHandler) -> JsonSchemaValue:
        return handler(TypeAdapter(self.shape).core_schema)


IsoTime = Annotated[str, DocumentedAs(datetime)]


def without_default(schema: JsonSchemaValue) -> None:
    """A `json_schema_extra` for a field whose absence has a meaning. Generated clients send every default."""
    schema.pop("default", None)


def without_defaults(schema: JsonSchemaValue) -> None:
    """The same for a whole model, in which a field that is left out keeps its stored value."""
    for field in schema["properties"].values():
        without_default(field)


class _Shape(BaseModel):
    # Without one mode, a recursive model would appear twice in the document: for requests and for answers.
    model_config = ConfigDict(extra="forbid", defer_build=True, json_schema_mode_override="validation")


class PlacementRule(_Shape):
    """A condition on a candidate node."""

    resource: Resource = Field(description="`metal_server`: its labels; `virtual_machine`: the tags of its instances")
    operator: Operator = Field(description="`has`: one resource has all of `tags`; `has_not`: none has")
    tags: dict[str, str] = Field(min_length=1, max_length=RULE_TAGS_MAX)
    within: str | None = Field(
        default=None, description="A label such as `rack`: look at the instances of all nodes with the same value"
    )


class AnyOfRules(_Shape):
    """Holds if at least one member holds."""

    any_of: "list[PlacementRule | AnyOfRules | AllOfRules]" = Field(min_length=1)


class AllOfRules(_Shape):
    """Holds if every member holds."""

    all_of: "list[PlacementRule | AnyOfRules | AllOfRules]" = Field(min_length=1)


RuleShape = PlacementRule | AnyOfRules | AllOfRules
RULES_DESCRIPTION = f"All must hold. At most {RULES_MAX} rules, in groups at most {GROUP_DEPTH_MAX} deep"
_Entries = Annotated[list[str], Field(default_factory=list, max_length=ENTRIES_MAX)]


class TagAffinity(_Shape, extra="allow"):
    """Which instances of its namespace it runs beside. An entry is `key` or `key=value`.

    The deprecated form has weights by tag in place of the lists, such as `{"db": 100, "noisy": -1}`.
    """

    __pydantic_extra__: dict[str, int] = Field(init=False)

    require_with_tag: _Entries
    require_without_tag: _Entries
    prefer_with_tag: _Entries
    prefer_without_tag: _Entries

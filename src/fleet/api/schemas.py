"""Base classes and field types of the request and response models."""

import json
from collections.abc import AsyncIterator, Mapping, Sequence
from enum import StrEnum
from functools import cache
from types import SimpleNamespace
from typing import Annotated, Any, Final, Self

from pydantic import AliasChoices, AliasGenerator, AliasPath, BaseModel, BeforeValidator, ConfigDict, Field
from pydantic_core import to_jsonable_python
from starlette.responses import Response, StreamingResponse

from fleet.model.access.actor import is_routine
from fleet.model.base.json_schemas import IsoTime
from fleet.model.base.timestamps import iso
from fleet.model.lifecycle import PAUSED, SLEEPING, InstanceState

LIFETIME_SECONDS_MAX: Final = 10 * 366 * 86_400
NO_STORE: Final = {"Cache-Control": "no-store"}
_ABSENT: Final = object()

Lifetime = Annotated[int, Field(ge=1, le=LIFETIME_SECONDS_MAX)]
Timestamp = Annotated[IsoTime, BeforeValidator(lambda value: iso(value) if isinstance(value, int) else value)]
NullIfEmpty = Annotated[str | None, BeforeValidator(lambda text: text or None)]
NullIfRoutine = Annotated[str | None, BeforeValidator(lambda by: None if is_routine(by) else by)]
# The states of an instance, with the two that the ledger stores as flags. The name is that in the OpenAPI document.
ShownState = StrEnum("InstanceState", [*InstanceState, SLEEPING, PAUSED])  # type: ignore[misc]


class ResponseModel(BaseModel):
    """A response that is read from the attributes of a record. A field `x` may also come from `x_us`."""

    model_config = ConfigDict(
        from_attributes=True,
        defer_build=True,  # the API starts sooner; the first response of each kind takes a few milliseconds more
        alias_generator=AliasGenerator(validation_alias=lambda name: AliasChoices(name, f"{name}_us")),
        json_schema_serialization_defaults_required=True,
    )

    @classmethod
    def of(cls, record: object, **computed: Any) -> Self:
        """Read the fields that are not given in `computed` from `record`."""
        if not computed:
            return cls.model_validate(record)
        # A proxy with `__getattr__` would double the time, and a list has hundreds of these.
        for name in _sources(cls).difference(computed):
            value = getattr(record, name, _ABSENT)
            if value is not _ABSENT:
                computed[name] = value
        return cls.model_validate(SimpleNamespace(**computed))


@cache
def _sources(model: type[ResponseModel]) -> frozenset[str]:
    """Return the attributes of a record that the fields of `model` may read."""
    names = []
    for field in model.model_fields.values():
        alias = field.validation_alias
        choices = alias.choices if isinstance(alias, AliasChoices) else [alias]
        names += [choice.path[0] if isinstance(choice, AliasPath) else choice for choice in choices]
    return frozenset(map(str, names))


class Anything(BaseModel, extra="allow"):
    """A JSON object."""


def source(path: str, default: Any = ..., description: str | None = None) -> Any:
    """Declare a field of a `ResponseModel` that is read from a dotted path of attributes or keys."""
    alias = AliasPath(*path.split("."))
    if isinstance(default, list | dict | BaseModel):
        # pydantic would make a deep copy for each response, although nothing changes it.
        documented = {"default": to_jsonable_python(default)}
        return Field(
            default_factory=lambda: default,
            validation_alias=alias,
            description=description,
            json_schema_extra=documented,
        )
    return Field(default, validation_alias=alias, description=description)


def json_bytes(content: Any) -> bytes:
    """Serialize plain values without the cost of a model. Decimals become JSON numbers."""
    return json.dumps(content, default=float, ensure_ascii=False, separators=(",", ":")).encode()


def json_response(content: Any, status: int = 200, headers: Mapping[str, str] | None = None) -> Response:
    return Response(json_bytes(content), status, headers=headers, media_type="application/json")


def response_in_parts(parts: Sequence[bytes], media_type: str) -> Response:
    """Send a large body without joining it, which would copy it once here and once into the socket's buffer."""

    async def body() -> AsyncIterator[bytes]:
        for part in parts:
            yield part

    return StreamingResponse(body(), headers={"Content-Length": str(sum(map(len, parts)))}, media_type=media_type)

"""Base classes and field types of the request and response models."""

import json
from collections.abc import AsyncIterator, Mapping, Sequence
from enum import StrEnum
from typing import Annotated, Any, Final, Self

from pydantic import AliasChoices, AliasGenerator, AliasPath, BaseModel, BeforeValidator, ConfigDict, Field
from starlette.responses import Response, StreamingResponse

from fleet.model.json_schemas import IsoTime
from fleet.model.lifecycle import PAUSED, SLEEPING, InstanceState
from fleet.model.timestamps import iso

LIFETIME_SECONDS_MAX: Final = 10 * 366 * 86_400
NO_STORE: Final = {"Cache-Control": "no-store"}

Lifetime = Annotated[int, Field(ge=1, le=LIFETIME_SECONDS_MAX)]
Timestamp = Annotated[IsoTime, BeforeValidator(lambda value: iso(value) if isinstance(value, int) else value)]
NullIfEmpty = Annotated[str | None, BeforeValidator(lambda text: text or None)]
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
        return cls.model_validate(_Overlay(record, computed) if computed else record)


class _Overlay:
    def __init__(self, record: object, computed: Mapping[str, Any]) -> None:
        vars(self).update(computed, _record=record)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._record, name)


class Anything(BaseModel, extra="allow"):
    """A JSON object."""


def source(path: str, default: Any = ..., description: str | None = None) -> Any:
    """Declare a field of a `ResponseModel` that is read from a dotted path of attributes or keys."""
    return Field(default, validation_alias=AliasPath(*path.split(".")), description=description)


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

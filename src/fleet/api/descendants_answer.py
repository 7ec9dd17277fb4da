"""What the removal of a key or a grant says about the keys that its holder has made."""

from typing import Annotated, Self

from fastapi import Query
from pydantic import Field

from fleet.api.schemas import ResponseModel
from fleet.model.access.descendants import Descendants

WithDescendants = Annotated[bool, Query(description="Also delete the keys that it has made, and their descendants")]


class MadeKeyAnswer(ResponseModel):
    namespace: str
    name: str
    made_by: str | None
    former_only: bool = Field(description="Another has rotated it since, so only its former secret is meant")


class DescendantsAnswer(ResponseModel):
    descendants: list[MadeKeyAnswer] = Field(description="They are deleted only with `with_descendants`")
    nodes: list[str] = Field(description="whose token it has made; such a token is never deleted")
    warnings: list[str]

    @classmethod
    def of_found(cls, made: Descendants, *, with_descendants: bool) -> Self:
        return cls.of(made, descendants=made.keys, warnings=made.warnings(with_descendants=with_descendants))

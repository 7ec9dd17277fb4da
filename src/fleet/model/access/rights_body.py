"""A role and a tag as a request gives them, for a key or a grant."""

from typing import Annotated

from pydantic import AfterValidator, Field, ValidationInfo, field_validator

from fleet.model.access.rights import Rights, Role, TagLimit
from fleet.model.body_problems import StrictModel
from fleet.model.input_errors import shown
from fleet.model.scheduling.rules import tag_problem


def _tag_limit(text: str) -> str:
    """An empty part is refused, because it comes from an unset shell variable more often than from intent."""
    given = TagLimit.parse(text)
    key = given.key.strip()
    value = None if given.value is None else given.value.strip()
    if not key:
        raise ValueError("must be KEY or KEY=VALUE, but has no key")
    if value == "":
        raise ValueError(f"has no value after '='; for any value, write {shown(key)}")
    if not text.isprintable():
        raise ValueError("must have only printable characters")
    if problem := tag_problem(key, value or ""):
        raise ValueError(problem)
    return str(TagLimit(key, value))


RoleName = Annotated[Role, Field(strict=False)]  # JSON has the role's text


class RightsBody(StrictModel):
    role: RoleName
    tag: Annotated[str, AfterValidator(_tag_limit)] | None = Field(
        None, description="`KEY` or `KEY=VALUE`: limits a viewer or an operator to the guests with this tag"
    )

    @field_validator("tag")
    @classmethod
    def _refuse_for_owner(cls, tag: str | None, checked: ValidationInfo) -> str | None:
        if tag is not None and checked.data.get("role") is Role.OWNER:
            raise ValueError("an owner cannot be limited to a tag; choose the role viewer or operator")
        return tag

    @property
    def rights(self) -> Rights:
        return Rights.parse(self.role, self.tag)

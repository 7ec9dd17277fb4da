"""What a key or a person may do in a namespace."""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Final, NamedTuple, Self


class Role(StrEnum):
    """Each role may do all that the roles before it may."""

    VIEWER = "viewer"
    OPERATOR = "operator"
    OWNER = "owner"


class TagLimit(NamedTuple):
    """Selects the guests that have the tag `key`, with `value` unless that is None."""

    key: str
    value: str | None = None

    @classmethod
    def parse(cls, text: str) -> Self:
        key, equals, value = text.partition("=")
        return cls(key, value if equals else None)

    def __str__(self) -> str:
        return self.key if self.value is None else f"{self.key}={self.value}"

    def selects(self, tags: Mapping[str, str]) -> bool:
        return self.key in tags and self.value in {None, tags[self.key]}


@dataclass(frozen=True, slots=True)
class Rights:
    """An owner has no tag."""

    role: Role
    tag: TagLimit | None = None

    @classmethod
    def parse(cls, role: str, tag: str | None) -> Self:
        return cls(Role(role), None if tag is None else TagLimit.parse(tag))

    @property
    def tag_text(self) -> str | None:
        return None if self.tag is None else str(self.tag)


OWNER: Final = Rights(Role.OWNER)
VIEWER: Final = Rights(Role.VIEWER)

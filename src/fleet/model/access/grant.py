"""A role in a namespace for a person or a group (docs/adr/0093)."""

import string
from collections.abc import Collection
from dataclasses import dataclass
from enum import StrEnum
from typing import Final, NamedTuple

from fleet.model.access.person import Person
from fleet.model.access.rights import OWNER, VIEWER, Rights, Role, TagLimit
from fleet.names import SYSTEM

_ASCII_LOWER: Final = str.maketrans(string.ascii_uppercase, string.ascii_lowercase)


class HolderKind(StrEnum):
    EMAIL = "email"
    SUBJECT = "subject"
    GROUP = "group"


class Holder(NamedTuple):
    kind: HolderKind
    name: str

    def __str__(self) -> str:
        return self.name if self.kind is HolderKind.EMAIL else f"the {self.kind} {self.name}"


class GrantState(StrEnum):
    ACTIVE = "active"
    SUSPENDED = "suspended"  # by a restore of the ledger
    INACTIVE = "inactive"  # its issuer is not the provider's


def folded_email(email: str) -> str:
    """Only ASCII letters are folded: `str.lower` would turn the Kelvin sign into the `k` of another's address."""
    return email.translate(_ASCII_LOWER)


@dataclass(frozen=True, slots=True, kw_only=True)
class Grant:
    """Its rights never change: other rights are another grant, with another `id`."""

    id: str
    issuer: str
    holder: Holder
    namespace: str
    rights: Rights
    subject: str | None  # None for a group, and for an address with which nobody has signed in since the grant
    state: GrantState
    created_at_us: int
    created_by: str

    @property
    def described_rights(self) -> str:
        role = self.rights.role
        return role if self.rights.tag is None else f"{role} for {self.rights.tag}"

    def names(self, person: Person) -> bool:
        """Whatever its state. An address stands for the first subject that has signed in with it."""
        if self.issuer != person.issuer:
            return False
        if self.holder.kind is HolderKind.GROUP:
            return self.holder.name in person.groups
        return self.subject == person.subject

    def awaits(self, person: Person) -> bool:
        """Whether the grant has no subject yet, and the person has its address."""
        if self.subject is not None or self.issuer != person.issuer or person.email is None:
            return False
        return self.holder == Holder(HolderKind.EMAIL, folded_email(person.email))

    def applies_to(self, person: Person) -> bool:
        return self.state is GrantState.ACTIVE and self.names(person)


def choices(grants: Collection[Grant]) -> list[Grant]:
    """Return the grants among which a person chooses, by namespace and with the higher role first.

    A session has the rights of one grant, so rights never add up. A grant is left out if another one in its namespace
    allows as much. Of equal ones, the oldest stays.
    """

    def order(grant: Grant) -> tuple[str, int, str, int]:
        return grant.namespace, -_rank(grant.rights), grant.rights.tag_text or "", grant.created_at_us

    offered: list[Grant] = []
    for grant in sorted(grants, key=order):  # a grant sorts after all that cover it
        if not any(other.namespace == grant.namespace and _covers(other, grant) for other in offered):
            offered.append(grant)
    return offered


def _rank(rights: Rights) -> int:
    return list(Role).index(rights.role)


def _covers(wide: Grant, narrow: Grant) -> bool:
    if wide.namespace == SYSTEM and narrow.rights == VIEWER:  # only the owner also reads the other namespaces
        return wide.rights in {OWNER, VIEWER}
    tag = wide.rights.tag
    other_tag = narrow.rights.tag
    covers_tag = tag is None or (other_tag is not None and tag in {other_tag, TagLimit(other_tag.key)})
    return covers_tag and _rank(wide.rights) >= _rank(narrow.rights)

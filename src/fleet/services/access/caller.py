"""Who makes a request. Unlike `authentication`, this needs no library for keys and tokens."""

from dataclasses import dataclass

from fleet.model.access.actor import Actor
from fleet.model.access.person import Person
from fleet.model.access.rights import OWNER, VIEWER, Rights
from fleet.model.errors import Forbidden
from fleet.names import SYSTEM


@dataclass(frozen=True, slots=True, kw_only=True)
class Caller:
    """The namespace and key, or the node, behind a token. `expires_at_us` is the end of that key, if it has one."""

    namespace: str
    key: str = ""
    node: str = ""
    node_id: int | None = None
    node_release: str | None = None  # that of the node's previous call
    expires_at_us: int | None = None
    rights: Rights = OWNER
    person: Person | None = None  # in place of a key

    @property
    def read_only(self) -> bool:
        return self.rights != OWNER

    @property
    def by(self) -> Actor:
        """The caller's name in audit events."""
        if self.node:
            return Actor(f"node:{self.node}")
        if self.person is not None:
            return Actor(f"{self.namespace}/person:{self.person.name}")
        return Actor(f"{self.namespace}/{self.key}")

    @property
    def is_admin(self) -> bool:
        """Whether the caller reaches all namespaces and the nodes. A tag and the role `operator` never do."""
        return self.namespace == SYSTEM and self.rights in {OWNER, VIEWER}

    @property
    def scope(self) -> str | None:
        """The namespace that lists are limited to; None for the admin."""
        return None if self.is_admin else self.namespace

    def sees(self, namespace: str) -> bool:
        return self.is_admin or self.namespace == namespace


def require_admin(caller: Caller) -> None:
    if not caller.is_admin:
        raise Forbidden(f"only the namespace {SYSTEM} may do this")

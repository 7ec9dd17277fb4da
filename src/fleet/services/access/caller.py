"""Who makes a request. Unlike `authentication`, this needs no library for keys and tokens."""

from dataclasses import dataclass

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
    read_only: bool = False

    @property
    def by(self) -> str:
        """The caller's name in audit events."""
        return f"node:{self.node}" if self.node else f"{self.namespace}/{self.key}"

    @property
    def is_admin(self) -> bool:
        return self.namespace == SYSTEM

    @property
    def scope(self) -> str | None:
        """The namespace that lists are limited to; None for the admin."""
        return None if self.is_admin else self.namespace

    def sees(self, namespace: str) -> bool:
        return self.is_admin or self.namespace == namespace


def require_admin(caller: Caller) -> None:
    if not caller.is_admin:
        raise Forbidden(f"only the namespace {SYSTEM} may do this")

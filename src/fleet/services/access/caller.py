"""Who makes a request. Unlike `authentication`, this needs no library for keys and tokens."""

from dataclasses import dataclass
from typing import Final

from fleet.model.access.actor import Actor
from fleet.model.access.maker import Maker, UsedGrant, UsedSecret
from fleet.model.access.permissions import TABLE, Permission
from fleet.model.access.person import Person
from fleet.model.access.reach import Reach
from fleet.model.access.rights import OWNER, Rights, Role
from fleet.model.errors import Forbidden

NODES_ONLY: Final = "a node's token may only publish that node's sample, manage its operations and fetch images"


@dataclass(frozen=True, slots=True, kw_only=True)
class Caller:
    """The namespace and key, or the node, behind a token. `expires_at_us` is the end of that key, if it has one."""

    namespace: str
    key: str = ""
    node: str = ""
    node_id: int | None = None
    node_release: str | None = None  # that of the node's previous call
    secret_created_at_us: int | None = None  # of the key's secret that was used
    expires_at_us: int | None = None
    rights: Rights = OWNER
    person: Person | None = None  # in place of a key
    grant_id: str | None = None  # of the person
    session_id: str | None = None

    @property
    def maker(self) -> Maker | None:
        """Who learns a secret that the caller asks for."""
        if self.person is not None and self.grant_id is not None:
            return UsedGrant(self.person, self.grant_id, self.session_id)
        if self.secret_created_at_us is None:
            return None
        return UsedSecret(self.namespace, self.key, self.secret_created_at_us)

    @property
    def by(self) -> Actor:
        """The caller's name in audit events."""
        if self.node:
            return Actor(f"node:{self.node}")
        if self.person is not None:
            return Actor(f"{self.namespace}/person:{self.person.name}")
        return Actor(f"{self.namespace}/{self.key}")

    @property
    def permissions(self) -> list[Permission]:
        return [permission for permission in Permission if self.may(permission)]

    @property
    def reach(self) -> Reach | None:
        """The guests that exist for the caller; None for the admin."""
        return None if self.may(Permission.READ_CLUSTER) else Reach(self.namespace, self.rights.tag)

    @property
    def scope(self) -> str | None:
        """The namespace that the caller sees as a whole; None for the admin.

        A caller with a tag sees none, so a route that knows nothing of tags refuses that caller.
        """
        if self.rights.tag is not None:
            raise self.refusal(Permission.READ_NAMESPACE)
        return self.home

    @property
    def home(self) -> str | None:
        """Like `scope`, for what belongs to no guest, and for an instance that `resolve_instance` has returned."""
        return None if self.may(Permission.READ_CLUSTER) else self.namespace

    def sees(self, namespace: str) -> bool:
        """Whether the namespace exists for the caller. `reach` says which of its guests do."""
        return self.home in {None, namespace}

    def may(self, permission: Permission) -> bool:
        holders = TABLE[permission]
        return holders.node if self.node else holders.include(self.namespace, self.rights)

    def require(self, permission: Permission) -> None:
        if not self.may(permission):
            raise self.refusal(permission)

    def refusal(self, permission: Permission, advice: str = "") -> Forbidden:
        """Say why the caller lacks the permission, and who has it."""
        if self.node:
            return Forbidden(NODES_ONLY)
        holders = TABLE[permission]
        role = self.rights.role
        is_read_only = role is Role.VIEWER and role not in holders.roles
        if is_read_only:
            reason = "is read-only"
        elif role not in holders.roles:
            reason = f"has the role {role}"
        elif self.rights.tag is not None and not holders.with_tag:
            reason = f"is limited to the tag {self.rights.tag}"
        else:
            reason = "is not the admin"
        name = f"the key {self.by}" if self.person is None else self.person.name
        detail = f"{name} {reason}, and may not {holders.action}; that needs {holders.requirement}{advice}"
        return Forbidden(detail, permission=permission, read_only=is_read_only or None)

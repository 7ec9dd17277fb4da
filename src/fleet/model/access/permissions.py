"""Who may do what. Each route declares one permission, and a new role changes only `TABLE`."""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum, auto
from typing import Final

from fleet.model.access.rights import Rights, Role
from fleet.names import SYSTEM


class Permission(StrEnum):
    PUBLIC = auto()
    READ_BASICS = auto()
    READ_GUESTS = auto()
    READ_OPERATIONS = auto()
    READ_NAMESPACE = auto()
    CHANGE_POWER = auto()
    USE_CONSOLES = auto()
    CHANGE_DRIVES = auto()
    TAKE_SNAPSHOTS = auto()
    MANAGE_GUESTS = auto()
    MANAGE_SNAPSHOTS = auto()
    READ_GUEST_DATA = auto()
    MANAGE_KEYS = auto()
    READ_CLUSTER = auto()
    READ_METRICS = auto()
    MANAGE_CLUSTER = auto()
    MANAGE_NODE_WORK = auto()
    WORK_AS_NODE = auto()
    MIRROR_IMAGES = auto()
    SEE_NODES = auto()
    SEE_SIGNED_URLS = auto()
    CHOOSE_NODES = auto()
    CHOOSE_ADDRESSES = auto()
    EXCEED_LIMITS = auto()
    WAIVE_SAFEGUARDS = auto()


@dataclass(frozen=True, slots=True)
class Holders:
    """Who has a permission."""

    action: str  # completes "may not ..."
    roles: tuple[Role, ...] = ()
    needs_system: bool = False  # only in the namespace `system`, where it reaches the whole cluster
    with_tag: bool = False  # also under a tag; its routes must then hide all other guests
    node: bool = False  # also a node's token
    preview: Permission | None = None  # suffices for a route's preview

    def include(self, namespace: str, rights: Rights) -> bool:
        if rights.role not in self.roles or (self.needs_system and namespace != SYSTEM):
            return False
        return self.with_tag or rights.tag is None

    @property
    def requirement(self) -> str:
        """Completes "that needs ..."."""
        if not self.roles:
            return "a node's token" if self.node else "the secret of the control hosts"
        *others, last = self.roles
        text = f"the role {', '.join(others)} or {last}" if others else f"the role {last}"
        if self.needs_system:
            text += f" in the namespace {SYSTEM}"
        may_have_tag = self.roles != (Role.OWNER,)
        return f"{text}, without a tag" if may_have_tag and not self.with_tag else text


_ALL: Final = (Role.VIEWER, Role.OPERATOR, Role.OWNER)
_OPERATORS: Final = (Role.OPERATOR, Role.OWNER)
_OWNERS: Final = (Role.OWNER,)
_ADMINS: Final = (Role.VIEWER, Role.OWNER)  # an operator stays within its namespace, also in `system`

OF_ROUTES: Final[Mapping[Permission, Holders]] = {
    Permission.PUBLIC: Holders(
        "log in or out, check the API's health, or load the web console", _ALL, with_tag=True, node=True
    ),
    Permission.READ_BASICS: Holders(
        "read images, pools, snapshot policies or its own permissions", _ALL, with_tag=True
    ),
    Permission.READ_GUESTS: Holders("read guests, or their events, load, snapshots and troubles", _ALL, with_tag=True),
    Permission.READ_OPERATIONS: Holders("read operations", _ALL, with_tag=True, node=True),
    Permission.READ_NAMESPACE: Holders("read a namespace's use, limits, keys, networks and placements", _ALL),
    Permission.CHANGE_POWER: Holders("start, stop or reboot guests", _OPERATORS, with_tag=True),
    Permission.USE_CONSOLES: Holders("use the console or the screen of a guest", _OPERATORS, with_tag=True),
    Permission.CHANGE_DRIVES: Holders("insert or eject CD-ROMs", _OPERATORS, with_tag=True),
    Permission.TAKE_SNAPSHOTS: Holders("take snapshots", _OPERATORS, with_tag=True),
    Permission.MANAGE_GUESTS: Holders(
        "create, change, move, rescue, restore or delete guests", _OWNERS, preview=Permission.READ_NAMESPACE
    ),
    Permission.MANAGE_SNAPSHOTS: Holders("import, verify or delete snapshots, or set their policy", _OWNERS),
    Permission.READ_GUEST_DATA: Holders("download disks, or read user data", _OWNERS),
    Permission.MANAGE_KEYS: Holders("create, rotate or delete keys", _OWNERS),
    Permission.READ_CLUSTER: Holders("read nodes, settings or other namespaces", _ADMINS, needs_system=True),
    Permission.READ_METRICS: Holders("read the metrics", _ADMINS, needs_system=True),
    Permission.MANAGE_CLUSTER: Holders(
        "manage the cluster", _OWNERS, needs_system=True, preview=Permission.READ_CLUSTER
    ),
    Permission.MANAGE_NODE_WORK: Holders(
        "retry or cancel operations, publish samples, or fetch images", _OWNERS, needs_system=True, node=True
    ),
    Permission.WORK_AS_NODE: Holders("carry out a node's operations", node=True),
    Permission.MIRROR_IMAGES: Holders("copy images between control hosts"),
}
# A request needs these beside the permission of its route. So a viewer can use those that act only in a preview.
OF_OPTIONS: Final[Mapping[Permission, Holders]] = {
    Permission.SEE_NODES: Holders("see the nodes that are hidden from tenants", _ADMINS, needs_system=True),
    Permission.SEE_SIGNED_URLS: Holders("see the query of an image's URL", _OWNERS, needs_system=True),
    Permission.CHOOSE_NODES: Holders(
        "choose the node, bandwidth and devices of a migration, or make room", _ADMINS, needs_system=True
    ),
    Permission.CHOOSE_ADDRESSES: Holders("name addresses, filters or an SMBIOS UUID", _ADMINS, needs_system=True),
    Permission.EXCEED_LIMITS: Holders(
        "force a fork, change rate limits, or exceed the limits on consoles and verifications",
        _ADMINS,
        needs_system=True,
    ),
    Permission.WAIVE_SAFEGUARDS: Holders(
        "lift the admin's protection, go below the cluster's snapshot policy, delete that policy's snapshots, "
        "or say which copy of a disk is current",
        _ADMINS,
        needs_system=True,
    ),
}
TABLE: Final[Mapping[Permission, Holders]] = {**OF_ROUTES, **OF_OPTIONS}

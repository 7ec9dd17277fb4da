"""Which pools may count under which storage name. A node's pool is refused if it would make a counter wrong.

| beside an accepted pool with | it needs                                    |
|------------------------------|---------------------------------------------|
| the same storage name        | the same identity                           |
| the same cluster and pool id | the same names                              |
| a device in common           | a declared total, and so does that pool     |
"""

from collections.abc import Iterable
from typing import Final, NamedTuple

IDENTITY_PATTERN: Final = r"[\w-]{1,64}/[0-9]{1,19}/\w{1,64}"
DEVICES_PATTERN: Final = "[0-9a-f]{0,8192}"
_PARTS: Final = ("the Ceph cluster", "the pool id", "the CEPH_FLEET_ID")


class IdentifiedPool(NamedTuple):
    node: str
    pool: str
    storage: str
    identity: str = ""  # empty for a folder
    devices: str = ""
    has_declared_total: bool = False


def identity_text(cluster: str, pool_id: int, fleet_id: str) -> str:
    return f"{cluster}/{pool_id}/{fleet_id}"


def devices_text(numbers: Iterable[int]) -> str:
    """A bit mask stays short for thousands of devices."""
    return f"{sum(1 << number for number in set(numbers)):x}"


def difference(first: str, second: str) -> tuple[str, str]:
    """Describe each of two unequal identities by the first part in which they differ."""
    if not (first and second):
        return ("a Ceph pool", "a folder") if first else ("a folder", "a Ceph pool")
    parts = zip(_PARTS, first.split("/"), second.split("/"), strict=True)
    return next((f"{name} {left}", f"{name} {right}") for name, left, right in parts if left != right)


def conflict(new: IdentifiedPool, accepted: IdentifiedPool, *, is_established: bool = False) -> str | None:
    """A pool that `is_established` answers only for its own total, so that two pools can get theirs in turn."""
    if new.storage == accepted.storage and new.identity != accepted.identity:
        there, here = difference(accepted.identity, new.identity)
        problem = f"storage {new.storage} has {there} on node {accepted.node}, but this pool has {here}"
        return f"{problem}; correct the settings, or use another storage name"
    if not (new.identity and accepted.identity):
        return None
    cluster, pool_id, _ = new.identity.split("/")
    other_cluster, other_pool_id, _ = accepted.identity.split("/")
    other = f"pool {accepted.pool} with storage {accepted.storage} on node {accepted.node}"
    if cluster != other_cluster:
        return None
    if pool_id == other_pool_id:
        has_same_names = (new.pool, new.storage) == (accepted.pool, accepted.storage)
        return None if has_same_names else f"it is the same Ceph pool as {other}; use those names"
    have_totals = new.has_declared_total and (accepted.has_declared_total or is_established)
    if int(new.devices or "0", 16) & int(accepted.devices or "0", 16) and not have_totals:
        return f"it shares OSDs with {other}; declare a total for both on all nodes, as in rbd:POOL:2000G@STORAGE"
    return None

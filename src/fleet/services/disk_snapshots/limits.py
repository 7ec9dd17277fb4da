"""How large a new snapshot may be.

| bound               | applies                                                          | state of the refusal |
|---------------------|------------------------------------------------------------------|----------------------|
| the store's space   | always                                                           | `store_full`         |
| `SNAPSHOT_GB_MAX`   | to each namespace, if it is set                                  | `snapshot_limit`     |
| the equal share     | to each namespace, beyond `SNAPSHOT_SHARE_PERCENT` of the store  | `snapshot_share`     |

The size of the store is what its snapshots use plus what is free for more. Other files there do not count.
A deleted snapshot counts for as long as others need its files.
One that the cluster's policy requires counts too, but only the store's space can refuse it.
"""

from dataclasses import dataclass

from fleet.ledger.records.access import namespaces
from fleet.ledger.records.snapshots import snapshot_usage
from fleet.model.base.units import GIB
from fleet.model.errors import Conflict
from fleet.model.snapshots.disk_snapshot import DiskSnapshot
from fleet.services.base.context import Context
from fleet.services.disk_snapshots.store import DiskSnapshotStore


@dataclass(frozen=True, slots=True)
class _Limit:
    """Of all snapshots of one namespace."""

    size_bytes: int
    state: str
    cause: str

    def refusal(self, namespace: str, used_bytes: int, needed_bytes: int) -> Conflict:
        used = f"the snapshots of namespace {namespace} use {_in_gib(used_bytes)}"
        needed = f", and this one needs at least {_in_gib(needed_bytes)}" if needed_bytes else ""
        return Conflict(
            f"{used}{needed}, but {self.cause}; delete some of them",
            state=self.state,
            used_bytes=used_bytes,
            needed_bytes=needed_bytes or None,
            limit_bytes=self.size_bytes,
        )


def require_maximum(ctx: Context, new: DiskSnapshot) -> None:
    """Raise Conflict if the namespace has reached `SNAPSHOT_GB_MAX`. This does not touch the store."""
    limit = None if new.required else _maximum(ctx)
    if limit is not None:
        _require_under(ctx, limit, new, 0)


def require_room(ctx: Context, store: DiskSnapshotStore, new: DiskSnapshot, needed_bytes: int = 0) -> None:
    """Raise Conflict if the snapshot may have no bytes now, or fewer than it needs."""
    free_bytes = store.require_space(needed_bytes)
    limit = _lowest_limit(ctx, new, free_bytes)
    if limit is not None:
        _require_under(ctx, limit, new, needed_bytes)


def reserve(ctx: Context, store: DiskSnapshotStore, sized: DiskSnapshot, written_bytes: int = 0) -> None:
    """Count the snapshot's size against its namespace, or raise Conflict. The store has `written_bytes` of it."""
    free_bytes = store.require_space(sized.stored_bytes - written_bytes) + written_bytes
    limit = _lowest_limit(ctx, sized, free_bytes)
    used_bytes = snapshot_usage.reserve(ctx.database, sized, None if limit is None else limit.size_bytes)
    if limit is not None and used_bytes is not None:
        raise limit.refusal(sized.namespace, used_bytes, sized.stored_bytes)


def _require_under(ctx: Context, limit: _Limit, new: DiskSnapshot, needed_bytes: int) -> None:
    used_bytes = snapshot_usage.bytes_beside(ctx.database, new)
    left_bytes = limit.size_bytes - used_bytes
    if left_bytes < max(1, needed_bytes):
        raise limit.refusal(new.namespace, used_bytes, needed_bytes)


def _lowest_limit(ctx: Context, new: DiskSnapshot, free_bytes: int) -> _Limit | None:
    if new.required:
        return None
    limits = filter(None, (_maximum(ctx), _share(ctx, new.namespace, free_bytes)))
    return min(limits, key=lambda limit: limit.size_bytes, default=None)


def _maximum(ctx: Context) -> _Limit | None:
    limit_gb = ctx.configuration().snapshot_gb_max
    return None if limit_gb is None else _Limit(int(limit_gb * GIB), "snapshot_limit", f"SNAPSHOT_GB_MAX is {limit_gb}")


def _share(ctx: Context, namespace: str, free_bytes: int) -> _Limit | None:
    """A namespace may grow until the store is nearly full, and in any case up to its share."""
    percent = ctx.configuration().snapshot_share_percent
    used_by = {namespace: 0} | snapshot_usage.bytes_by_namespace(ctx.database)
    # All namespaces without snapshots have one share together. With none, the first to take snapshots could fill
    # the store; with one each, idle namespaces would leave the others hardly any.
    shares = min(len(used_by) + 1, namespaces.count(ctx.database))
    if percent == 100 or shares <= 1:
        return None
    used_bytes = sum(used_by.values())
    store_bytes = used_bytes + free_bytes
    share_bytes = store_bytes // shares
    others_bytes = used_bytes - used_by[namespace]
    until_nearly_full_bytes = store_bytes * percent // 100 - others_bytes
    cause = (
        f"its equal share is {_in_gib(share_bytes)}, and the store is nearly full: it has {_in_gib(free_bytes)} free "
        f"of {_in_gib(store_bytes)}, and keeps the last {100 - percent}% for namespaces below their share"
    )
    return _Limit(max(share_bytes, until_nearly_full_bytes), "snapshot_share", cause)


def _in_gib(size_bytes: int) -> str:
    return f"{size_bytes / GIB:.3f} GiB"

"""`POOLS_CLOSED_TO_TENANTS`. One guest with a local disk keeps its whole node from being fenced."""

from collections.abc import Iterable

from fleet.model.config.cluster_config import ClusterConfig
from fleet.model.disks import DEFAULT_POOL, Disk
from fleet.model.errors import Forbidden
from fleet.model.request import InstanceRequest
from fleet.names import SYSTEM


def closed_to(config: ClusterConfig, namespace: str | None) -> tuple[str, ...]:
    """The owner of a disk counts, not who asks for it."""
    return () if namespace == SYSTEM else config.pools_closed_to_tenants


def require_open(config: ClusterConfig, namespace: str | None, new_disks: Iterable[Disk]) -> None:
    closed = closed_to(config, namespace)
    for disk in new_disks:
        if disk.pool not in closed:
            continue
        problem = _closure(disk.pool)
        if not disk.size_gb:  # it is bound to its node like one with a disk there, and a resize would give it one
            raise Forbidden(f"an instance without a disk has its files in {disk.pool}, but {problem}; give it a disk")
        example = "" if config.new_disks_pool in closed else f", such as {config.new_disks_pool}"
        raise Forbidden(f"{problem}, so disk {disk.name} needs another pool{example}")


def require_open_for(config: ClusterConfig, namespace: str | None, new_instance: InstanceRequest) -> None:
    if new_instance.external and DEFAULT_POOL in closed_to(config, namespace):  # fleet cannot restart it either
        raise Forbidden(f"an external instance is charged in {DEFAULT_POOL}, but {_closure(DEFAULT_POOL)}")
    if config.pools_closed_to_tenants:
        require_open(config, namespace, new_instance.disks)


def _closure(pool: str) -> str:
    return f"pool {pool} is closed to tenants (POOLS_CLOSED_TO_TENANTS)"

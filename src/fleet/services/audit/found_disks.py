"""The data disks that a domain is found with, against those that the ledger lists.

Its definition says which disks it has. Their files only correct the sizes, so an offline pool changes nothing.
"""

from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Final

from pydantic import TypeAdapter, ValidationError

from fleet.ledger.nodes import node_registry, supplies
from fleet.ledger.records.instances import InstanceView
from fleet.model.data_disks import DataDisks, as_stored
from fleet.model.disks import DEFAULT_POOL, Disk, gb_by_pool
from fleet.model.domains.domain import Domain, DomainState
from fleet.model.input_errors import invalid
from fleet.model.storage import disk_identity, storage_pools
from fleet.model.storage.disk_identity import DiskIds
from fleet.services.base.calls import NodeScope

_REQUESTED: Final = TypeAdapter(DataDisks)


def of_domain(domain: Domain) -> tuple[Disk, ...]:
    """The option `snapshot` changes without an operation, so only the domain's record is sure to have it."""
    recorded = {}
    with suppress(ValidationError):  # someone has edited it
        recorded = {
            disk.name: disk.snapshot for disk in _REQUESTED.validate_python(domain.request.get("data_disks", []))
        }
    return tuple(
        replace(
            disk,
            size_gb=domain.real_data_disks_gb.get(disk.name) or disk.size_gb,
            snapshot=recorded.get(disk.name, disk.snapshot),
        )
        for disk in domain.data_disks
    )


def corrected(listed: Sequence[Disk], unconfirmed: Collection[str], domain: Domain) -> tuple[Disk, ...]:
    """Return the list with the domain's further disks, and with its sizes and pools. A missing disk stays."""
    disks = {disk.name: disk for disk in listed}
    for found in of_domain(domain):
        known = disks.setdefault(found.name, found)
        # The definition does not show a growth by hand, so only the file can prove a smaller size.
        is_certain = domain.real_data_disks_gb.get(found.name) or found.size_gb > known.size_gb
        if found.name not in unconfirmed and (is_certain or found.pool != known.pool):
            disks[found.name] = replace(found, snapshot=known.snapshot)
    return tuple(disks.values())


def ids_of(instance: InstanceView, domain: Domain) -> DiskIds:
    """A disk that the ledger lacks keeps the identity that its domain records."""
    further = {disk.name for disk in domain.data_disks} - {disk.name for disk in instance.data_disks}
    return disk_identity.copied(instance.disk_ids, further, domain.disk_ids)


def missing(listed: Sequence[Disk], unconfirmed: Collection[str], domain: Domain) -> list[Disk]:
    return [disk for disk in listed if _lacks(domain, disk.name) and disk.name not in unconfirmed]


def problems(listed: Sequence[Disk], unconfirmed: Collection[str], domain: Domain) -> list[str]:
    """Say how the domain differs from the list. Its worker makes the unconfirmed disks match."""
    known = {disk.name: disk for disk in listed}
    found = []
    for disk in corrected(listed, unconfirmed, domain):
        if disk.name in unconfirmed:
            continue
        if disk.name not in known:
            found.append(f"the ledger lacks its disk {disk.name} ({_described(disk)})")
        elif _lacks(domain, disk.name):
            found.append(f"its domain lacks the disk {disk.name}")
        elif domain.real_data_disks_gb.get(disk.name) == 0:
            found.append(f"the file of its disk {disk.name} is missing in pool {disk.pool}")
        elif disk != known[disk.name]:
            stored = _described(known[disk.name])
            found.append(f"its disk {disk.name} has {_described(disk)}, and the ledger says {stored}")
    return found


def _lacks(domain: Domain, name: str) -> bool:
    """`virsh detach-disk` leaves a disk in the metadata. A running guest may merely have released it."""
    is_undefined = domain.state is DomainState.SHUT_OFF and name in domain.detached_disks
    return is_undefined or domain.disk_named(name) is None


def _described(disk: Disk) -> str:
    return f"{disk.size_gb} GiB in pool {disk.pool}"


def require_plausible(scope: NodeScope, instance: InstanceView, data_disks: Sequence[Disk], root_pool: str) -> None:
    """The disks pass no guard, and they also count against the tenant's claim and against shared pools."""
    scope.require(instance.node_id)
    _REQUESTED.validate_python(as_stored(data_disks))
    if root_pool != DEFAULT_POOL and not (instance.disk_gb and storage_pools.is_pool_name(root_pool)):
        raise invalid("pool", "must be the name of a pool, and needs a root disk")
    node = node_registry.get(scope.db, scope.node) if scope.node else None
    if node is None:
        return
    offered = supplies.of_nodes(scope.db, [node.node_id]).get(node.node_id, ())
    limits = {storage_pools.pool_of(supply.name): supply.total for supply in offered}
    limits[DEFAULT_POOL] = (node.row.limits.disk_gb if node.row else None) or 0
    if root_pool != instance.pool and instance.disk_gb > limits.get(root_pool, 0):
        raise invalid("disk_gb", f"is larger than the whole pool {root_pool}")
    before = gb_by_pool(instance.data_disks)
    for pool, size_gb in gb_by_pool(data_disks).items():
        if size_gb > max(before[pool], limits.get(pool, 0)):
            raise invalid("data_disks", f"are larger than the whole pool {pool}")

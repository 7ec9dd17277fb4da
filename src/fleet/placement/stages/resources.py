"""resources: keep the nodes with enough free cores, huge pages, devices, custom resources and room in storage pools.

A guest's pages come from one NUMA cell. So do a dedicated guest's cores, memory and devices. Memory that the guest
locks must fit the physical memory. A device that another namespace has used is not free until the admin releases it.

Disks outside the pool `default` need their pool online. A move within a shared pool takes no room in it.

A resize is checked only for its increase, so a lowered count takes nothing from an instance.
"""

from collections.abc import Sequence

from fleet.model.capacity.supply import Need
from fleet.model.storage import storage_pools
from fleet.placement import stocks
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.query import PlacementQuery
from fleet.placement.stage import DropReason, Drops, Example, Figures, Filter

NAME = "resources"
UNDECLARED = DropReason("resource_undeclared", "the node does not declare a requested resource")
OTHER_CORES = DropReason("other_threads_per_core", "its cores have another number of threads than those of the guest")
KEPT = DropReason("device_kept", "its free devices are kept for another namespace until the admin releases them")
TOO_LITTLE = DropReason("resource_short", "too little of a requested resource is free on the node")
POOL_MISSING = DropReason("pool_missing", "the node lacks the storage pool of a disk")
POOL_OFFLINE = DropReason("pool_offline", "the storage pool of a disk is offline on the node")
POOL_NEARLY_FULL = DropReason(
    "pool_nearly_full", "Ceph reports the storage pool of a disk as nearly full, so it takes no new or larger disk"
)
POOL_FULL = DropReason("pool_full", "the storage pool of a disk has too little room on the node")


def drops(query: PlacementQuery, frame: FleetColumns) -> Drops | None:
    needs = stocks.relevant(frame, query.request.resource_needs)
    if not needs:
        return None
    pools = [need for need in needs if storage_pools.pool_of(need.name)]
    others = [need for need in needs if need not in pools]
    found = list(_of_others(query, frame, others)) if others else []
    return [*found, *_of_pools(query, frame, pools)] if pools else found


def _of_pools(query: PlacementQuery, frame: FleetColumns, needs: Sequence[Need]) -> Drops:
    missing = frame.mask([])
    offline = missing.copy()
    nearly_full = missing.copy()
    full = missing.copy()
    for need in needs:
        short = stocks.short_of(query, frame, [need])
        if short.any():
            missing |= short & ~frame.supplies.declaring(need.name)
            offline |= short & stocks.offline(frame, [need])
            nearly_full |= short & stocks.nearly_full(frame, need)
            full |= short
    return (POOL_MISSING, missing), (POOL_OFFLINE, offline), (POOL_NEARLY_FULL, nearly_full), (POOL_FULL, full)


def _of_others(query: PlacementQuery, frame: FleetColumns, needs: Sequence[Need]) -> Drops:
    short = stocks.short_of(query, frame, needs)
    undeclared = frame.mask([])
    other_cores = frame.mask([])
    for need in needs:
        if not need.only_with:
            undeclared |= ~frame.supplies.declaring(need.name)
        if need.unit_size:
            other_cores |= ~stocks.total(frame, need).any(axis=0)
    kept = stocks.short_until_released(query, frame, needs)
    return (UNDECLARED, short & undeclared), (OTHER_CORES, short & other_cores), (KEPT, kept), (TOO_LITTLE, short)


def figures(query: PlacementQuery, frame: FleetColumns, at: int) -> Figures:
    found: Figures = {}
    for figure in stocks.figures(query, frame, query.request.resource_needs, at):
        found |= {f"{part}_{figure.dimension}": getattr(figure, part) for part in ("used", "requested", "limit")}
    stock = stocks.of_node(frame, at)
    for need in query.request.resource_needs:
        for supply in stock.supplies_for(need):
            if need.local and supply.cell is not None:
                name = f"cell_{supply.cell}_free_{need.resource}"
                found[name] = found.get(name, 0) + supply.free
    return found


_ONE_FREE = {"resources": [{"name": "licence", "total": 4, "used": 3}]}
_LOWERED = {"resources": [{"name": "licence", "total": 1, "used": 2}]}
_HOLDER = [{"uuid": "i1", "node": "n1", "holdings": [{"name": "licence", "amount": 2}]}]
_RESIZE = {"reason": "resize", "instance": "i1"}
_TWO_CELLS = {
    "resources": [
        {"name": "dedicated-cpus", "part": "2,3", "total": 2, "whole": True, "cell": 0},
        {"name": "dedicated-cpus", "part": "4,5", "total": 2, "whole": True, "cell": 1},
        {"name": "huge-pages-mb:2", "part": "0", "total": 1024, "cell": 0},
        {"name": "huge-pages-mb:2", "part": "1", "total": 2048, "cell": 1},
        {"name": "nvme", "part": "144d:a808@0000:3b:00.0", "total": 1, "whole": True, "cell": 0},
        {"name": "locked-memory-mb", "total": 4096},
    ]
}
_DEDICATED = {"dedicated": True, "huge_pages_mb": 2, "cpus": 2, "memory_mb": 2048}
_DEVICE = {"custom_resources": {"nvme": 1}}
_USED_DISK = {
    "resources": [{"name": "nvme", "part": "144d:a808@0000:3b:00.0", "total": 1, "whole": True, "kept_for": "shop"}]
}
_DISK = {"data_disks": [{"name": "data", "size_gb": 10, "pool": "bulk"}]}
_POOL = {"name": "pool/bulk", "total": 100, "used": 90, "shared": "storage/nfs"}
_FULL = {"resources": [{**_POOL, "used": 91}]}
_OFFLINE = {"resources": [{**_POOL, "total": 0}], "offline_pools": {"bulk": "it is not mounted"}}
_NEARLY_FULL = {"resources": [{**_POOL, "total": 90}], "nearly_full_pools": ["bulk"]}
_PEER = [{"name": "n2", **_FULL}]
_ON_PEER = [{"uuid": "i1", "node": "n2", "holdings": [{"name": "pool/bulk", "amount": 10, "shared": "storage/nfs"}]}]
_MOVE = {**_DISK, "reason": "migrate", "instance": "i1"}

STAGE = Filter(
    order=17.5,
    reasons=(UNDECLARED, OTHER_CORES, KEPT, TOO_LITTLE, POOL_MISSING, POOL_OFFLINE, POOL_NEARLY_FULL, POOL_FULL),
    drops=drops,
    figures=figures,
    capacity=True,
    examples=(
        Example("no resource requested"),
        Example("the last licence", request={"custom_resources": {"licence": 1}}, node=_ONE_FREE),
        Example("two licences requested, one free", TOO_LITTLE, {"custom_resources": {"licence": 2}}, _ONE_FREE),
        Example(
            "only another node declares it",
            UNDECLARED,
            request={"custom_resources": {"licence": 1}},
            others=[{"name": "n2", **_ONE_FREE}],
        ),
        Example(
            "a resize that keeps more than the lowered count",
            request={**_RESIZE, "custom_resources": {"licence": 2}},
            node=_LOWERED,
            instances=_HOLDER,
        ),
        Example(
            "a resize that asks for one more",
            TOO_LITTLE,
            request={**_RESIZE, "custom_resources": {"licence": 3}},
            node=_LOWERED,
            instances=_HOLDER,
        ),
        Example("a device that its own namespace has used", request={**_DEVICE, "namespace": "shop"}, node=_USED_DISK),
        Example("a device that another namespace has used", KEPT, {**_DEVICE, "namespace": "lab"}, _USED_DISK),
        Example("a core and pages of one cell", request=_DEDICATED, node=_TWO_CELLS),
        Example("three threads requested, two in each cell", TOO_LITTLE, {**_DEDICATED, "cpus": 3}, _TWO_CELLS),
        Example("the pages and the device are in different cells", TOO_LITTLE, _DEDICATED | _DEVICE, _TWO_CELLS),
        Example("pages of another size", UNDECLARED, {"huge_pages_mb": 1024}, _TWO_CELLS),
        Example(
            "a running guest from a host without SMT", OTHER_CORES, {**_DEDICATED, "threads_per_core": 1}, _TWO_CELLS
        ),
        Example("a device, and more memory than can be locked", TOO_LITTLE, {**_DEVICE, "memory_mb": 4097}, _TWO_CELLS),
        Example("a data disk that fills its pool", request=_DISK, node={"resources": [_POOL]}),
        Example("one GiB less is free", POOL_FULL, _DISK, _FULL),
        Example("a root disk of that size", POOL_FULL, {"disk_gb": 10, "pool": "bulk"}, _FULL),
        Example("only another node has the pool", POOL_MISSING, _DISK, others=_PEER),
        Example("a move within a full shared pool", None, _MOVE, _FULL, others=_PEER, instances=_ON_PEER),
        Example("the same while it is offline here", POOL_OFFLINE, _MOVE, _OFFLINE, others=_PEER, instances=_ON_PEER),
        Example("a new disk in a pool that is nearly full", POOL_NEARLY_FULL, _DISK, _NEARLY_FULL),
        Example("a move within that pool", None, _MOVE, _NEARLY_FULL, others=_PEER, instances=_ON_PEER),
    ),
)

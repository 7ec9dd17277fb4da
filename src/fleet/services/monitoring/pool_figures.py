"""A node's further storage pools: what the ledger counts, and what the node has measured."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from fleet.model.capacity.supply import Supply
from fleet.model.storage.storage_pools import PoolSample, pool_of, pools_in, storage_of


@dataclass(frozen=True, slots=True, kw_only=True)
class PoolFigures:
    limit_gb: int
    used_gb: int
    storage: str | None
    offline: str | None  # the cause
    total_gb: int | None
    free_gb: int | None


def of_node(supplies: Iterable[Supply], metrics: Mapping[str, Any]) -> dict[str, PoolFigures]:
    samples = pools_in(metrics)
    pools = {}
    for supply in supplies:
        name = pool_of(supply.name)
        # Not `is_present`: a shared pool that this node has left still shows the use of the other nodes.
        if name is None or not supply.declared_by:
            continue
        sample = samples.get(name, PoolSample())
        pools[name] = PoolFigures(
            limit_gb=supply.total,
            used_gb=supply.used,
            storage=storage_of(supply) or None,
            offline=sample.offline or None,
            total_gb=sample.total_gb,
            free_gb=sample.free_gb,
        )
    return pools

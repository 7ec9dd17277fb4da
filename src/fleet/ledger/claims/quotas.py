"""Quotas: a claim's limits on GPUs, hardware and custom resources. They reserve nothing, and have no counters.

A growth writes its charge, locks the claim, and then sums the namespace's charges. Of two concurrent growths, the
second to get the lock sees both.
"""

import json
from collections import Counter, defaultdict
from collections.abc import Mapping

from fleet.ledger.capacity.charges import holdings_of
from fleet.ledger.db.statements import Record, Source, Sql, to_json
from fleet.model.disks import DEFAULT_POOL
from fleet.model.gpu_inventory import GPUS
from fleet.model.resources import DimensionFigure
from fleet.model.storage_pools import resource_name
from fleet.model.supply import totals_of

CHARGES = Sql("""
    SELECT instance_uuid, gpus, holdings FROM charges
    WHERE namespace = :namespace AND (gpus > 0 OR holdings IS NOT NULL)
""")


def limits_of(claim: Record) -> dict[str, int]:
    return dict(json.loads(claim["limit_resources"] or "{}"))


def hard_limits_of(claim: Record, root_pool: str) -> dict[str, int]:
    """A root disk outside `default` escapes `limit_disk_gb`, so a missing limit on its pool counts as 0."""
    limits = limits_of(claim)
    if root_pool != DEFAULT_POOL:
        limits.setdefault(resource_name(root_pool), 0)
    return limits


def column_of(limits: Mapping[str, int]) -> str | None:
    return to_json(limits) if limits else None


def use(source: Source, namespace: str, limits: Mapping[str, int]) -> dict[str, int]:
    """Return what a namespace holds of the resources in `limits`. A moving instance counts with its larger charge."""
    by_instance = defaultdict[str, Counter[str]](Counter)
    for row in CHARGES.all(source, namespace=namespace) if limits else ():
        by_instance[row["instance_uuid"]] |= totals_of(holdings_of(row["holdings"])) + Counter({GPUS: row["gpus"]})
    return {name: sum(held[name] for held in by_instance.values()) for name in limits}


def figures(
    limits: Mapping[str, int], used: Mapping[str, int], added: Mapping[str, int]
) -> tuple[DimensionFigure, ...]:
    """Compare the limited resources of which something is added."""
    return tuple(
        DimensionFigure.of(name, limit=limit, used=used[name], requested=added[name])
        for name, limit in limits.items()
        if added.get(name, 0) > 0
    )

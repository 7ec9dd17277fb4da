"""A claim's limits on GPUs, hardware and custom resources. They reserve nothing, and have no counters.

A growth writes its charge, locks the claim, and then sums the namespace's charges. Of two concurrent growths, the
second to get the lock sees both.
"""

import json
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from functools import lru_cache
from typing import Any

from sqlalchemy import Connection

from fleet.ledger.capacity.charges import GROUPED_CHARACTERS_MAX, holdings_of
from fleet.ledger.claims.claim_charges import COVERS
from fleet.ledger.db.statements import Batch, Record, Source, Sql, to_json
from fleet.model.capacity.resources import LOCKED_MEMORY
from fleet.model.capacity.supply import totals_of
from fleet.model.hardware.gpu_inventory import GPUS
from fleet.model.hardware.hardware import locked_mb_of

LOCK = Sql(f"""
    SELECT uuid, namespace, limit_resources FROM namespace_claims {{by_primary_key}}
    WHERE uuid IN :uuids AND {COVERS} ORDER BY uuid {{for_update}}
""")
# Equal charges travel as one row: a namespace can have thousands of disks in a pool, but few sizes. An incoming
# charge has a row of its own, with what the primary charge of its instance holds.
CHARGES = Sql(f"""
    SELECT g.alike, c.gpus, c.holdings, COALESCE(p.gpus, 0) AS primary_gpus, p.holdings AS primary_holdings
    FROM (
        SELECT MIN(id) AS id, COUNT(*) AS alike FROM charges
        WHERE namespace = :namespace AND (gpus > 0 OR holdings IS NOT NULL)
        GROUP BY gpus, SUBSTR(holdings, 1, {GROUPED_CHARACTERS_MAX}),
            CASE WHEN role = 'incoming' OR LENGTH(holdings) > {GROUPED_CHARACTERS_MAX} THEN charges.id END) g
    JOIN charges c ON c.id = g.id
    LEFT JOIN charges p ON c.role = 'incoming' AND p.instance_uuid = c.instance_uuid AND p.role = 'primary'
""")
LOCKING_UNDER_OTHER_CLAIMS = Sql(f"""
    SELECT c.namespace, c.instance_uuid, c.holdings FROM charges c
    JOIN namespace_claims k ON k.active_namespace = c.namespace AND k.expires_at > {{now}}
    WHERE c.node_id IN :nodes AND c.namespace <> :namespace AND INSTR(c.holdings, '{LOCKED_MEMORY}') > 0
""")
LOCKING_NODES = Sql(f"""
    SELECT n.id FROM nodes n JOIN node_resources r ON r.node_id = n.id AND r.name = '{LOCKED_MEMORY}' WHERE r.used > 0
""")


def limits_of(claim: Record) -> dict[str, int]:
    return dict(json.loads(claim["limit_resources"] or "{}"))


def column_of(limits: Mapping[str, int]) -> str | None:
    return to_json(limits) if limits else None


def use(source: Source, namespace: str, limits: Mapping[str, int]) -> dict[str, int]:
    """Return what a namespace holds of the resources in `limits`."""
    totals = held(source, namespace) if limits else Counter()
    return {name: totals[name] for name in limits}


def held(source: Source, namespace: str) -> Counter[str]:
    return _sum(row.values() for row in CHARGES.all(source, namespace=namespace))


def held_by_each(conn: Connection, namespaces: Sequence[str]) -> dict[str, Counter[str]]:
    """Like `held`, in one round trip."""
    batch = Batch(conn)
    for namespace in namespaces:
        CHARGES.into(batch, namespace=namespace)
    return {name: _sum(result.rows) for name, result in zip(namespaces, batch.send(), strict=True)}


def most_locked_by_other_mb(source: Source, namespace: str) -> int:
    """Return the most memory that another namespace with a claim has locked, as `held` counts it."""
    node_ids = LOCKING_NODES.scalars(source)
    if not node_ids:
        return 0
    by_namespace: dict[str, Counter[str]] = defaultdict(Counter)
    for row in LOCKING_UNDER_OTHER_CLAIMS.all(source, nodes=node_ids, namespace=namespace):
        by_instance = by_namespace[row["namespace"]]
        uuid = row["instance_uuid"]
        by_instance[uuid] = max(by_instance[uuid], locked_mb_of(holdings_of(row["holdings"])))
    return max((by_instance.total() for by_instance in by_namespace.values()), default=0)


def _sum(rows: Iterable[Iterable[Any]]) -> Counter[str]:
    """A moving instance counts with its larger charge."""
    totals: Counter[str] = Counter()
    for alike, gpus, holdings, primary_gpus, primary_holdings in rows:
        for name, amount in (_totals(gpus, holdings) - _totals(primary_gpus, primary_holdings)).items():
            totals[name] += alike * amount
    return totals


@lru_cache(maxsize=1024)
def _totals(gpus: int, holdings: str | None) -> Counter[str]:
    return totals_of(holdings_of(holdings)) + Counter({GPUS: gpus})

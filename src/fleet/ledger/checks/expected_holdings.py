"""Recomputes the counters of supplies and GPUs from the charges, and repairs them."""

from collections import Counter, defaultdict

from sqlalchemy import Connection

from fleet.ledger.capacity import charges, gpus, holdings
from fleet.ledger.checks.expected_totals import Figures
from fleet.ledger.db.statements import Sql
from fleet.ledger.nodes import node_rows
from fleet.model.capacity.supply import NO_NODE, CounterKey, use_of
from fleet.model.hardware.gpu_inventory import is_gpu

STORED = Sql("SELECT node_id, name, part, used FROM node_resources WHERE used <> 0 [AND node_id = :node_id]")
SET_USED = Sql("""
    INSERT INTO node_resources (node_id, name, part, used, updated_at) VALUES (:node_id, :name, :part, :used, {now})
    {or_update} used = :used, updated_at = {now}
""")


def differences(conn: Connection, node_id: int | None = None) -> dict[CounterKey, tuple[int, int]]:
    """Return `(stored, expected)` of the wrong counters of one node, of `NO_NODE` or of all.

    The result is exact in a consistent snapshot, or under the locks of those counters.
    """
    stored = Counter(
        {CounterKey(row.node_id, row.name, row.part): row.used for row in STORED.run(conn, node_id=node_id)}
    )
    stored.update(gpus.bound_counts(conn, node_id))
    expected = Counter[CounterKey]()
    by_instance = defaultdict(list)
    for charge in charges.with_holdings(conn, node_id=None if node_id == NO_NODE else node_id):
        by_instance[charge.instance_uuid].append((charge.node_id, charge.holdings))
        expected.update(gpus.expected_counters(charge))
    for held in by_instance.values():
        expected.update(use_of(held))
    keys = sorted(key for key in {*stored, *expected} if node_id in {None, key.node_id})
    return {key: (stored[key], expected[key]) for key in keys if stored[key] != expected[key]}


def row_name(key: CounterKey) -> str:
    return f"shared {key.name}" if key.node_id == NO_NODE else f"node {key.node_id}"


def counter_name(key: CounterKey) -> str:
    return gpus.counter_name(key) if is_gpu(key.name) else f"used {key.name} {key.part}".strip()


def repair_node(conn: Connection, node_id: int) -> Figures:
    """Lock and repair one node. Return `(old, new)` by counter."""
    if node_rows.lock(conn, node_id) is None:
        return {}
    # Lower counters first: another charge may need the units that this frees.
    wrong = sorted(differences(conn, node_id).items(), key=lambda item: item[1][0] < item[1][1])
    return {counter_name(key): figures for key, figures in wrong if _set(conn, key, figures[1])}


def repair_shared(conn: Connection, name: str) -> Figures:
    holdings.lock_shared(conn, [name])
    key = CounterKey(NO_NODE, name)
    figures = differences(conn, NO_NODE).get(key)
    return {counter_name(key): figures} if figures and _set(conn, key, figures[1]) else {}


def _set(conn: Connection, key: CounterKey, used: int) -> bool:
    if gpus.is_unit(key):
        return gpus.set_bound_count(conn, key, used)
    SET_USED.run(conn, key._asdict(), used=used)
    return True

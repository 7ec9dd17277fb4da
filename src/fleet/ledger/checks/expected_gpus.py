"""Compares bound GPUs and pool counters with the charges, and repairs them."""

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

from sqlalchemy import Connection

from fleet.ledger.capacity import gpus
from fleet.ledger.db.statements import Sql
from fleet.ledger.nodes import node_rows
from fleet.ledger.records import events
from fleet.model.gpu_inventory import GpuRequest, choose

CORRECTED = "gpus of an instance corrected"
CANNOT_BIND = "gpus of an instance cannot be bound"

BOUND = Sql("""
    SELECT uuid, node_id, bound_to FROM node_gpus WHERE bound_to IS NOT NULL [AND node_id = :node_id]
    ORDER BY node_id, position, uuid
""")
CHARGED = Sql("SELECT * FROM charges WHERE gpus > 0 [AND node_id = :node_id]")
POOLS = Sql("SELECT node_id, profile, used FROM node_gpu_pools [WHERE node_id = :node_id]")
SET_USED = Sql("""
    INSERT INTO node_gpu_pools (node_id, profile, used, updated_at) VALUES (:node_id, :profile, :used, {now})
    {or_update} used = :used, updated_at = {now}
""")
REPORTED_TODAY = Sql("""
    SELECT id FROM events WHERE object_type = 'instance' AND object_id = :uuid AND message = :message
        AND at > {now} - 86400 * 1000000 LIMIT 1
""")


@dataclass(frozen=True, slots=True)
class GpuDifference:
    node_id: int
    figure: str
    stored: int
    expected: GpuRequest
    instance_uuid: str | None = None  # None: the difference is in a pool
    uuids: Sequence[str] = ()


def differences(conn: Connection, node_id: int | None = None) -> Iterator[GpuDifference]:
    """Compare one node or all. The result is exact in a consistent snapshot, or under the node's lock."""
    bound = defaultdict(list)
    charged = {}
    counted = Counter[tuple[int, str]]()
    for row in BOUND.run(conn, node_id=node_id):
        bound[row.node_id, row.bound_to].append(row.uuid)
    for row in CHARGED.run(conn, node_id=node_id):
        charged[row.node_id, row.instance_uuid] = GpuRequest(row.gpus - row.gpus_counted, row.gpu_kind, row.gpu_profile)
        counted[row.node_id, row.gpu_profile] += row.gpus_counted
    used = Counter({(row.node_id, row.profile): row.used for row in POOLS.run(conn, node_id=node_id)})
    for node, instance in sorted({*charged, *bound}):
        uuids = bound[node, instance]
        expected = charged.get((node, instance), GpuRequest(0))
        if len(uuids) != expected.count:
            yield GpuDifference(node, f"gpus bound to {instance}", len(uuids), expected, instance, uuids)
    for node, profile in sorted({*counted, *used}):
        if used[node, profile] != counted[node, profile]:
            expected = GpuRequest(counted[node, profile], profile=profile)
            yield GpuDifference(node, f"gpus_used {profile}".strip(), used[node, profile], expected)


def repair(conn: Connection, node_id: int) -> dict[str, tuple[int, int]]:
    """Lock and repair one node. Return `{figure: (old, new)}`."""
    if node_rows.lock(conn, node_id) is None:
        return {}
    repaired = {}
    # Free surplus units first: another charge may need them.
    for found in sorted(differences(conn, node_id), key=lambda found: found.stored < found.expected.count):
        instance = found.instance_uuid
        count = found.expected.count
        payload = {"node_id": node_id, "bound": found.stored, "charged": count}
        if instance is None:
            SET_USED.run(conn, node_id=node_id, profile=found.expected.profile, used=count)
        elif surplus := found.uuids[count:]:
            gpus.UNBIND.run(conn, node_id=node_id, instance_uuid=instance, uuids=surplus)
            events.record(conn, "instance", instance, CORRECTED, {**payload, "unbound_uuids": surplus}, "warning")
        else:
            missing = count - found.stored
            uuids = choose(gpus.of_node(conn, node_id).inventory(), replace(found.expected, count=missing))
            if not uuids or not gpus.bind(conn, node_id, instance, uuids):
                if not REPORTED_TODAY.first(conn, uuid=instance, message=CANNOT_BIND):
                    events.record(conn, "instance", instance, CANNOT_BIND, {**payload, "missing": missing}, "error")
                continue
            events.record(conn, "instance", instance, CORRECTED, {**payload, "bound_uuids": list(uuids)}, "warning")
        repaired[found.figure] = (found.stored, count)
    return repaired

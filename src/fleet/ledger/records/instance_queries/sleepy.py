"""The sleepy instances that a worker watches."""

from collections.abc import Collection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql
from fleet.model.power.idleness import AwakeInstance

REST_SECONDS = 600  # after a sleep that failed

# libvirt cannot save a guest that has a GPU or another device. Of all holdings, only a device's part has an `@`.
AWAKE = Sql("""
    SELECT i.uuid, i.namespace, i.node_id, n.name AS node, i.updated_at,
        CAST(JSON_EXTRACT(i.request, '$.sleep_after_idle_seconds') AS INTEGER) AS idle_seconds,
        EXISTS (SELECT 1 FROM operations o WHERE o.node_id = i.node_id AND o.state IN ('pending', 'running')
            AND o.kind IN ('sleep', 'fork')) AS must_wait
    FROM charges c JOIN instances i ON i.uuid = c.instance_uuid JOIN nodes n ON n.id = i.node_id
    WHERE c.node_id IN :nodes AND c.role = 'primary' AND c.sleepy = 1 AND c.gpus = 0 AND i.state = 'running'
        AND (c.holdings IS NULL OR INSTR(c.holdings, '@') = 0) AND i.rescue IS NULL
        AND i.pause_reason IS NULL AND n.scheduling <> 'draining' AND JSON_EXTRACT(i.request, '$.external') IS NULL
        AND NOT EXISTS (SELECT 1 FROM operations o WHERE o.instance_uuid = i.uuid AND o.kind <> 'clean'
            AND (o.finished_at IS NULL
                OR (o.kind = 'sleep' AND o.state = 'failed' AND o.finished_at > {now} - :rest_us)))
    ORDER BY i.node_id, i.updated_at
""")


def awake(db: Database, node_ids: Collection[int]) -> list[AwakeInstance]:
    """Return the instances on these nodes that may go to sleep, grouped by node."""
    return AWAKE.load(AwakeInstance, db, nodes=node_ids, rest_us=REST_SECONDS * 10**6) if node_ids else []

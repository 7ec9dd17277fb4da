"""Fills each table that a list reads with thousands of rows, in the order that is worst for its indexes.

`seq` counts from the oldest row. The newer half of the instances is deleted, and rare values are in the oldest rows, so
a list that walks from the newest row finds them last. `TENANT` owns every second row.
"""

from collections.abc import Mapping

from fleet.ledger.db.database import Database
from fleet.ledger.db.schema import metadata

ROWS = 6000
TENANT = "ns-1"
NODE = "node-1"
INSTANCE = "00000000-0000-4000-8000-000000000001"
UUID = "CONCAT('00000000-0000-4000-8000-', LPAD(seq, 12, '0'))"
NAMESPACE = "CONCAT('ns-', seq % 2)"
NODE_ID = f"1 + (seq - 1) % {ROWS // 20}"
NODE_NAME = f"CONCAT('node-', {NODE_ID})"
NEXT_SNAPSHOT = "IF(seq <= 2, 1, (UNIX_TIMESTAMP() + 86400) * 1000000)"
# Columns without a value here or a default in the schema get an empty one.
TABLES = {
    "nodes": {"id": "seq", "name": "CONCAT('node-', seq)", "state": "'active'"},
    "node_metrics": {"node_id": "seq"},
    "node_load": {"node_id": "seq", "began_at": "UNIX_TIMESTAMP() * 1000000"},
    "scheduler_node_capacity": {"node_id": "seq", "state": "'active'", "scheduling": "'enabled'"},
    "namespaces": {"name": "CONCAT('ns-', seq - 1)"},
    "namespace_keys": {"namespace": f"'{TENANT}'", "name": "CONCAT('key-', seq)"},
    "grants": {
        "id": UUID,
        "namespace": NAMESPACE,
        "kind": "'subject'",
        "holder": "seq",
        "subject": "seq",
        "role": "'viewer'",
    },
    "people": {"subject": "seq", "group_names": "'[\"web\"]'"},
    "namespace_quotas": {"namespace": "CONCAT('ns-', seq - 1)"},
    "namespace_claims": {"uuid": UUID, "namespace": NAMESPACE, "coverage_state": "'expired'", "folded": "1"},
    "instances": {
        "uuid": UUID,
        "namespace": NAMESPACE,
        "name": "IF(seq <= 2, 'rare', 'common')",
        "node_id": NODE_ID,
        "state": f"CASE WHEN seq > {ROWS // 2} THEN 'deleted' WHEN seq IN (3, 4) THEN 'error' "
        "WHEN seq % 4 < 2 THEN 'running' ELSE 'stopped' END",
        "sleeping": "seq IN (6, 7)",
        "pause_reason": "IF(seq IN (8, 9), 'io_error', NULL)",
    },
    "instance_tags": {"instance_uuid": UUID, "tag": "'role'", "value": "IF(seq <= 2, 'rare', 'common')"},
    "charges": {"instance_uuid": UUID, "role": "'primary'", "node_id": NODE_ID, "namespace": NAMESPACE},
    "operations": {
        "uuid": UUID,
        "instance_uuid": UUID,
        "namespace": NAMESPACE,
        "node_id": NODE_ID,
        "kind": "'create'",
        "state": "CASE WHEN seq = 1 THEN 'failed' WHEN seq % 2 = 0 THEN 'failed' ELSE 'done' END",
    },
    "decisions": {
        "id": UUID,
        "instance_uuid": UUID,
        "namespace": NAMESPACE,
        "outcome": "IF(seq = 1 OR seq % 2 = 0, 'refused', 'placed')",
    },
    "events": {
        "object_type": "ELT(1 + seq % 4, 'instance', 'node', 'namespace', 'claim')",
        "object_id": f"ELT(1 + seq % 4, '{INSTANCE}', '{NODE}', '{TENANT}', '{INSTANCE}')",
        "at": "seq",
        "message": "IF(seq <= 4, 'rare', 'common')",
        "actor": "IF(seq <= 4, 'rare/key', 'common/key')",
    },
    "tasks": {
        "id": UUID,
        "kind": "IF(seq = 1, 'evacuate', 'drain')",
        "node": NODE_NAME,
        "state": "IF(seq = 1, 'failed', 'done')",
    },
    "task_moves": {"task_id": UUID, "state": "'done'"},
    "fencings": {"id": UUID, "node": NODE_NAME, "action": "'off'", "state": "'done'"},
    "images": {"id": UUID, "name": "CONCAT('image-', seq)", "format": "'qcow2'", "arch": "'amd64'"},
    "snapshot_policies": {"scope": "IF(seq = 1, '*', CONCAT('ns-', seq - 1))", "every_seconds": "60", "zone": "'UTC'"},
    "snapshot_schedules": {"instance_uuid": UUID, "due_at": NEXT_SNAPSHOT, "attempt_at": NEXT_SNAPSHOT},
    "disk_snapshots": {
        "uuid": UUID,
        "instance_uuid": UUID,
        "namespace": NAMESPACE,
        "state": "'ready'",
        "firmware": "'bios'",
    },
}


def fill(db: Database) -> None:
    for table, given in TABLES.items():
        insert(db, table, given, ROWS)


def insert(db: Database, table: str, given: Mapping[str, str], rows: int) -> None:
    """`given` has SQL for some columns."""
    values = {**_empty_values(table), **given}
    columns = ", ".join(f"`{name}`" for name in values)
    selected = ", ".join(values.values()).replace("%", "%%")
    with db.engine.connect() as conn:
        for first in range(1, rows + 1, ROWS):  # a larger statement can outlast the connection's timeout
            numbers = f"seq_{first}_to_{min(rows, first + ROWS - 1)}"
            conn.exec_driver_sql(f"INSERT INTO {table} ({columns}) SELECT {selected} FROM {numbers}", ())
            conn.commit()
        conn.exec_driver_sql(f"ANALYZE TABLE {table}")


def _empty_values(table: str) -> dict[str, str]:
    values = {}
    for column in metadata.tables[table].columns:
        if column.name == "created_at":
            values[column.name] = "seq"
        elif not (column.nullable or column.server_default or column.autoincrement is True):
            kind = str(column.type)
            values[column.name] = "'{}'" if kind == "JSON" else "0" if "INT" in kind or kind == "BOOLEAN" else "''"
    return values

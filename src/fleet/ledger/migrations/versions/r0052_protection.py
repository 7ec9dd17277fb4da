"""Who holds each protection, and the cluster's snapshot policy as a minimum.

The events say who has set a protection or a policy. Where they do not, the protection is the admin's, and a weaker
policy awaits the admin's decision. No existing snapshot may expire.
"""

from collections.abc import Mapping
from typing import Any

from alembic import op
from sqlalchemy import BigInteger, Boolean, Column, String, inspect, text

revision = "r0052"
down_revision = "r0051"

DAY_MINUTES = 1440
_ADMIN = "SUBSTR(e.actor, 1, 7) = 'system/'"
_TENANT = "INSTR(e.actor, '/') > 0 AND SUBSTR(e.actor, 1, INSTR(e.actor, '/') - 1) = instances.namespace"


def upgrade() -> None:
    _add_column("instances", Column("protected_by", String(8)))
    _add_column("snapshot_policies", Column("exception", String(16)))
    _add_column("disk_snapshots", Column("required", Boolean, nullable=False, server_default="0"))
    _add_column("disk_snapshots", Column("may_expire", Boolean, nullable=False, server_default="0"))
    _add_column("disk_snapshots", Column("release_at", BigInteger))
    _add_column("disk_snapshots", Column("wait_us", BigInteger, nullable=False, server_default="0"))
    _add_column("disk_snapshots", Column("counted_at", BigInteger, nullable=False, server_default="0"))
    indexes = {index["name"] for index in inspect(op.get_bind()).get_indexes("disk_snapshots")}
    if "ix_disk_snapshots_release_at" not in indexes:
        op.create_index("ix_disk_snapshots_release_at", "disk_snapshots", ["release_at"])
    _name_protectors()
    _mark_weaker_policies()
    op.execute("""
        UPDATE disk_snapshots SET required = 1 WHERE rotating = 1 AND state = 'ready'
            AND instance_uuid IN (SELECT s.instance_uuid FROM snapshot_schedules s
                JOIN instances i ON i.uuid = s.instance_uuid WHERE s.policy = '*' AND i.state <> 'deleted')
    """)


def _add_column(table: str, column: Column) -> None:  # type: ignore[type-arg]
    if column.name not in {present["name"] for present in inspect(op.get_bind()).get_columns(table)}:
        op.add_column(table, column)


def _name_protectors() -> None:
    op.execute(f"""
        UPDATE instances SET protected_by = COALESCE((
            SELECT CASE WHEN e.message = 'instance updated' AND NOT {_ADMIN} AND {_TENANT} THEN 'owner' END
            FROM events e WHERE e.object_type = 'instance' AND e.object_id = instances.uuid
                AND e.message IN ('instance updated', 'record taken from the domain')
                AND JSON_EXTRACT(e.payload, '$.after.protected') IS NOT NULL
            ORDER BY e.id DESC LIMIT 1), 'admin')
        WHERE protected = 1 AND protected_by IS NULL
    """)


def _mark_weaker_policies() -> None:
    conn = op.get_bind()
    policies = conn.execute(text("SELECT * FROM snapshot_policies WHERE scope <> 'system'")).mappings().all()
    cluster = next((dict(policy) for policy in policies if policy["scope"] == "*"), None)
    mark = text(f"""
        UPDATE snapshot_policies SET exception = COALESCE((
            SELECT CASE WHEN {_ADMIN} THEN 'accepted' END FROM events e
            WHERE e.object_type = 'namespace' AND e.object_id = :scope AND e.message = 'snapshot policy set'
            ORDER BY e.id DESC LIMIT 1), 'undecided')
        WHERE scope = :scope AND exception IS NULL
    """)
    for policy in policies:
        if cluster is not None and _is_weaker(dict(policy), cluster):
            conn.execute(mark, {"scope": policy["scope"]})


def _is_weaker(policy: Mapping[str, Any], cluster: Mapping[str, Any]) -> bool:
    if policy["daily_window"]:
        includes_window = _minutes(policy["daily_window"]) >= _minutes(cluster["daily_window"])
        if not includes_window or policy["zone"] != cluster["zone"]:
            return True
    if policy["every_seconds"] == cluster["every_seconds"]:
        return bool(policy["keep"] < cluster["keep"])
    return bool(policy["every_seconds"] > cluster["every_seconds"])


def _minutes(window: str) -> set[int]:
    """Return the minutes of the day in which the window is open."""
    ends = [end.split(":") for end in (window or "00:00-24:00").split("-")]
    start, end = (int(hours) * 60 + int(minutes) for hours, minutes in ends)
    return {minute % DAY_MINUTES for minute in range(start, end if end > start else end + DAY_MINUTES)}

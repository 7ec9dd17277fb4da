"""Store the earlier defaults of recovery in an existing fleet, so that no upgrade begins to switch its hosts off."""

import json

from alembic import op
from sqlalchemy import Connection, text

revision = "r0045"
down_revision = "r0044"

EARLIER_DEFAULTS = {
    "AUTO_EVACUATE": "false",
    "AUTO_RETURN": "false",
    "AUTO_LEAVE_BROKEN_HOST": "false",
    "RECOVERY_PACE": "normal",
}
INSERT = text("INSERT INTO config (name, value, updated_at, updated_by) VALUES (:name, :value, :since, 'upgrade')")


def upgrade() -> None:
    conn = op.get_bind()
    registered_at = conn.scalar(text("SELECT MIN(registered_at) FROM nodes"))  # the values have applied since then
    if registered_at is None:
        return
    stored = {row.name: row.value for row in conn.execute(text("SELECT name, value FROM config"))}
    kept = dict(EARLIER_DEFAULTS)
    if stored.get("AUTO_EVACUATE") != "true" or _may_spare_a_host(conn):
        kept["FENCE_CONTROL_HOSTS"] = "false"
    for name, value in kept.items():
        if name not in stored:
            conn.execute(INSERT, {"name": name, "value": value, "since": registered_at})


def _may_spare_a_host(conn: Connection) -> bool:
    """The playbooks marked control hosts as `manual`, unless the inventory said otherwise. The forecast shows that."""
    forecast = conn.scalar(text("SELECT content FROM summaries WHERE name = 'recovery_obstacles'"))
    return forecast is None or any(reason == "manual" for reason, _detail in json.loads(forecast).values())

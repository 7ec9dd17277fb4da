"""Store the earlier default of RAM_OVERCOMMIT_RATIO in an existing fleet that has not set the key.

`services/audit/memory_ratio.py` then removes the row if the fleet fits into today's default. Until that step has run,
the fleet keeps its limits.
"""

from alembic import op
from sqlalchemy import text

revision = "r0042"
down_revision = "r0041"

KEY = "RAM_OVERCOMMIT_RATIO"


def upgrade() -> None:
    conn = op.get_bind()
    has_nodes = conn.scalar(text("SELECT 1 FROM nodes LIMIT 1"))
    is_set = conn.scalar(text("SELECT 1 FROM config WHERE name = :name"), {"name": KEY})
    if has_nodes and not is_set:
        registered_at = conn.scalar(text("SELECT MIN(registered_at) FROM nodes"))  # the value has applied since then
        conn.execute(
            text("INSERT INTO config (name, value, updated_at, updated_by) VALUES (:name, '3.0', :since, :by)"),
            {"name": KEY, "since": registered_at, "by": "upgrade, unchecked"},
        )

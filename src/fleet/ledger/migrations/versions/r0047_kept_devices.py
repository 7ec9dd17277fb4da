"""Keep each PCI device that an instance has for the namespace of that instance."""

import json

from alembic import op
from sqlalchemy import Column, String, inspect, text

revision = "r0047"
down_revision = "r0046"

WITH_DEVICES = text("SELECT node_id, namespace, holdings FROM charges WHERE INSTR(holdings, '@') > 0")
KEEP = text(
    "UPDATE node_resources SET kept_for = :namespace WHERE node_id = :node_id AND name = :name AND part = :part"
)


def upgrade() -> None:
    conn = op.get_bind()
    if "kept_for" not in {column["name"] for column in inspect(conn).get_columns("node_resources")}:
        op.add_column("node_resources", Column("kept_for", String(63), nullable=False, server_default=""))
    for node_id, namespace, holdings in conn.execute(WITH_DEVICES).all():
        for name, _amount, *further in json.loads(holdings):
            if further and "@" in further[0]:
                conn.execute(KEEP, {"namespace": namespace, "node_id": node_id, "name": name, "part": further[0]})

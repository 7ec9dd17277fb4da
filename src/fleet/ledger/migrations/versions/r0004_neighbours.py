"""Tables and indexes for placement rules."""

import json

from alembic import op

from fleet.ledger.db.schema import metadata
from fleet.ledger.migrations import derived

revision = "r0004"
down_revision = "r0003"


def upgrade() -> None:
    derived.add(4)
    op.drop_index("ix_charges_namespace", "charges")
    for node_id, labels in op.get_bind().exec_driver_sql("SELECT id, labels FROM nodes").all():
        for label, value in json.loads(labels or "{}").items():
            op.execute(metadata.tables["node_labels"].insert().values(node_id=node_id, label=label, value=value))

"""The first schema."""

from alembic import op
from sqlalchemy import inspect

from fleet.ledger.migrations import derived

revision = "r0001"
down_revision = None


def upgrade() -> None:
    derived.add(1)
    op.create_index("ix_charges_namespace", "charges", ["namespace"], if_not_exists=True)  # until r0004
    present = {index["name"] for index in inspect(op.get_bind()).get_indexes("operations")}
    for columns in (["instance_uuid"], ["namespace", "created_at"]):  # r0054 widens them
        name = "_".join(("ix_operations", *columns))
        if name not in present:
            op.create_index(name, "operations", columns)
    op.execute("INSERT INTO cluster_capacity (id, updated_at) VALUES (1, 0)")

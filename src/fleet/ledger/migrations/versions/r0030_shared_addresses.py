"""The addresses that further instances have, or rely on."""

from alembic import op
from sqlalchemy import Column, String

from fleet.ledger.db.schema import TABLE_OPTIONS

revision = "r0030"
down_revision = "r0029"


def upgrade() -> None:
    op.create_table(
        "shared_addresses",
        Column("network", String(63), primary_key=True),
        Column("address", String(39), primary_key=True),
        Column("instance_uuid", String(36), primary_key=True),
        Column("role", String(16), primary_key=True),
        **TABLE_OPTIONS,
    )
    op.create_index("ix_shared_addresses_instance_uuid", "shared_addresses", ["instance_uuid"])
    op.create_index("ix_shared_addresses_role", "shared_addresses", ["role"])
    # `checks/address_list.py` then writes the rows of these instances.
    op.execute("""
        UPDATE instances SET addresses_listed = 'no' WHERE addresses_listed = 'yes' AND state <> 'deleted'
            AND COALESCE(JSON_EXTRACT(request, '$.fixed_addresses'), JSON_EXTRACT(request, '$.interfaces')) IS NOT NULL
    """)

"""The record of the last upgrade, and the checksums from which a rollback lists what has changed since."""

from alembic import op
from sqlalchemy import JSON, Column, Integer, String

from fleet.ledger.db.schema import TABLE_OPTIONS

revision = "r0037"
down_revision = "r0036"


def upgrade() -> None:
    op.create_table(
        "upgrades",
        Column("id", Integer, primary_key=True, autoincrement=False),
        Column("record", JSON, nullable=False),
        if_not_exists=True,  # `fleet ctl upgrade-ledger` creates it before the first revision
        **TABLE_OPTIONS,
    )
    op.create_table(
        "upgrade_digests",
        Column("table_name", String(64), primary_key=True),
        Column("chunk", Integer, primary_key=True, autoincrement=False),
        Column("digests", JSON, nullable=False),
        **TABLE_OPTIONS,
    )

"""Keep the daemons of other releases away from the ledger.

Releases up to 0.5.0 accept a newer ledger, so a control host that has missed the upgrade would go on writing. Each of
the ways in which its processes come to a write therefore loses the name of a column. Grants stay, and no row is copied.
"""

from alembic import op
from sqlalchemy import DDL, BigInteger, Column, String, inspect

revision = "r0036"
down_revision = "r0035"

RENAMED = (
    ("alembic_version", "version_num", "ledger_format"),  # the start of any daemon, `migrate-db` and `backup`
    ("leases", "number", "generation"),  # a reconciler that was only cut off or suspended
    ("job_leases", "number", "generation"),  # the off-site copy, and the verification of snapshots
    ("summaries", "body", "content"),  # what a reconciler writes without the lease
    ("nodes", "token_hash", "token_digest"),  # node calls
    ("events", "done_by", "actor"),  # each change that has an event, through the API or `fleet ctl`
    ("snapshot_hosts", "mark", "marker"),  # an API's announcement of its store
)
# A renamed column gives `summaries` a new time of creation, which would pass for a loaded dump (`backup/loading.py`).
# The stamp stays if it shows a real load.
FORGET_STAMP = """
    DELETE summaries FROM summaries JOIN information_schema.TABLES t
        ON t.TABLE_SCHEMA = DATABASE() AND t.TABLE_NAME = 'summaries'
    WHERE name = 'stamp' AND (
        JSON_EXTRACT(body, '$.table_created_at_us') = UNIX_TIMESTAMP(t.CREATE_TIME) * 1000000
        OR updated_at BETWEEN UNIX_TIMESTAMP(t.CREATE_TIME) * 1000000 AND (UNIX_TIMESTAMP() + 1) * 1000000)
"""
# Until its first call, a real node counts as not upgraded.
MARK_REAL_NODES = """
    UPDATE nodes SET daemon_release = '0.5.0 or earlier' WHERE token_digest <> '' AND backend <> 'simulated'
"""


def upgrade() -> None:
    if op.get_context().dialect.name != "sqlite" and "body" in _columns("summaries"):
        op.execute(FORGET_STAMP)
    for table, old, new in RENAMED:
        if old in _columns(table):
            statement = f"ALTER TABLE {table} RENAME COLUMN {old} TO {new}"
            op.execute(DDL(statement))  # type: ignore[no-untyped-call]  # SQLAlchemy does not annotate it
    op.add_column("nodes", Column("daemon_release", String(64)))
    op.add_column("nodes", Column("refused_at", BigInteger))
    op.create_index("ix_nodes_refused_at", "nodes", ["refused_at"])
    op.execute(MARK_REAL_NODES)
    op.execute("DELETE FROM summaries WHERE SUBSTR(name, 1, 11) = 'reconciler/'")  # an old one would withdraw its row


def _columns(table: str) -> set[str]:
    return {column["name"] for column in inspect(op.get_bind()).get_columns(table)}

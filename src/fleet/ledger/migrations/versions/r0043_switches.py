"""Delete the settings whose safe side has become the only one."""

from alembic import op

revision = "r0043"
down_revision = "r0042"


def upgrade() -> None:
    op.execute("""
        DELETE FROM config WHERE name IN ('CONFIRM_DATA_LOSS', 'INCREMENTAL_SNAPSHOTS', 'STRICT_NAMES', 'UNIQUE_NAMES')
    """)

"""The grants in docs/operator/database.md are sufficient."""

import re
from contextlib import closing
from pathlib import Path

from fleet.ledger.checks.verify import verify
from fleet.ledger.db.database import Database
from fleet.ledger.db.migrate import migrate
from tests.support.services import placement_setup

PAGE = Path(__file__).parents[3] / "docs/operator/database.md"


def test_documented_grants_allow_migration_and_create(own_mariadb):
    statements = re.search(r"```sql\n(.*?)```", PAGE.read_text(), re.DOTALL)[1].strip().splitlines()
    url = own_mariadb.url("fleet").replace("root@", "fleet:change-me@")
    with own_mariadb.connect() as root, root.cursor() as cursor:
        for statement in statements:
            cursor.execute(statement)
        with closing(Database(url)) as db:
            migrate(db)
        cursor.execute(statements[-1].replace("GRANT", "REVOKE").replace(" TO ", " FROM "))

    with closing(Database(url)) as db:
        ctx = placement_setup.context(db)
        placement_setup.node(db, ctx, "n1")
        placement_setup.created(ctx)
        assert not verify(db).differences

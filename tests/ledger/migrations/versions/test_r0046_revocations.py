"""r0046 marks that an existing ledger has not recorded its earlier revocations."""

import pytest
from alembic.migration import MigrationContext
from alembic.operations import Operations

from fleet.ledger.db.database import Database
from fleet.ledger.migrations.versions import r0046_revocations
from fleet.ledger.records.access import namespaces, revocations
from fleet.ledger.records.access.revocations import Kind


@pytest.mark.parametrize(("was_used", "kinds"), [(False, []), (True, [Kind.GAP])])
def test_only_a_ledger_that_was_used_gets_one_gap(db: Database, was_used: bool, kinds: list[Kind]) -> None:
    if was_used:
        namespaces.ensure(db, "system")

    for _ in range(2):
        with db.migration_engine.begin() as conn, Operations.context(MigrationContext.configure(conn)):
            r0046_revocations.upgrade()

    assert [revocation.kind for revocation in revocations.read(db)] == kinds

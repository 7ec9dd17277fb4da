from fleet.ledger.db.schema import metadata
from fleet.ledger.upgrades import changes, subjects
from fleet.ledger.upgrades.subjects import Difference
from tests.support.ledger import fleet_setup


def test_only_existing_tables_and_columns_are_named():
    assert metadata.tables.keys() >= subjects.NOT_COMPARED
    for table, subject in subjects.by_table().items():
        if table not in {"namespace_quotas", "namespace_claims"}:  # they share one list of counters
            assert {*subject.ignored, *subject.names} <= set(metadata.tables[table].columns.keys())


def test_table_that_nobody_has_described_is_compared(db, monkeypatch):
    monkeypatch.setattr(subjects, "NOT_COMPARED", subjects.NOT_COMPARED - {"forgotten_events"})
    monkeypatch.setattr(changes, "ROWS_PER_CHUNK", 2)
    fleet_setup.execute(db, "INSERT INTO forgotten_events VALUES ('changed', 1), ('kept', 1), ('removed', 1)")
    changes.store_digests(db)

    fleet_setup.execute(db, "UPDATE forgotten_events SET events = 2 WHERE message = 'changed'")
    fleet_setup.execute(db, "UPDATE forgotten_events SET message = 'added' WHERE message = 'removed'")

    assert {row.key: row.difference for row in changes.since_upgrade(db)} == {str(one): one for one in Difference}

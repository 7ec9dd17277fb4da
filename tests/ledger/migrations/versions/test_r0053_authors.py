"""r0053 lets the audit log find what earlier releases have recorded, and names the author of automatic work."""

import json

from alembic.migration import MigrationContext
from alembic.operations import Operations

from fleet.ledger.db.database import Database
from fleet.ledger.migrations.versions import r0053_authors
from fleet.ledger.nodes import fencings
from fleet.ledger.records import events
from fleet.ledger.records.events import EventFilter
from fleet.ledger.records.history import audit_names
from tests.support.ledger.fleet_setup import execute
from tests.support.services import placement_setup

OLD_EVENT = """INSERT INTO events (object_type, object_id, at, message, payload, actor)
    VALUES (:object_type, :object_id, {now}, :message, :payload, 'system/ann')"""


def test_earlier_entries_are_found_by_name_and_an_automatic_fencing_stays_one(db: Database) -> None:
    ctx = placement_setup.context(db, scheduler_target_load="0")
    placement_setup.node(db, ctx, "a", cpus=40)
    uuid = placement_setup.create(ctx).uuid
    renamed = {"changed": ["name"], "before": {"name": "old"}, "after": {"name": "new"}}
    stored = {
        "old": ("instance", uuid, "instance updated", renamed),
        "shop/Bot": ("namespace", "shop", "key deleted", {"key": "Bot"}),
        "first": ("namespace", "shop", "snapshot deleted", {"snapshot": "id", "name": "first"}),
        "prod": ("cluster", "cluster", "network deleted", {"name": "prod"}),
        "debian": ("cluster", "images", "image removed", {"image": "debian"}),
        "survive": ("cluster", "config", "configuration changed", {"key": "SURVIVE"}),
    }
    for object_type, object_id, message, payload in stored.values():
        execute(
            db, OLD_EVENT, object_type=object_type, object_id=object_id, message=message, payload=json.dumps(payload)
        )
    execute(
        db,
        """INSERT INTO fencings (id, node, action, state, requested_by, reason, created_at)
        VALUES ('id', 'a', 'off', 'done', '', '', {now})""",
    )

    for _ in range(2):
        with db.migration_engine.begin() as conn, Operations.context(MigrationContext.configure(conn)):
            r0053_authors.upgrade()

    for name, (_, _, message, _) in stored.items():
        found = events.search(db, audit_names.resolved(db, EventFilter(object_id=name, has_by=True))).events
        assert [event.message for event in found] == [message], name
    assert fencings.get(db, "id").automatic

"""The events say who has set a protection or a policy; in doubt, the admin decides."""

from alembic.migration import MigrationContext
from alembic.operations import Operations

from fleet.ledger.migrations.versions import r0052_protection as revision
from fleet.ledger.records import events
from fleet.ledger.records.access import namespaces
from fleet.ledger.records.snapshots import snapshot_policies
from fleet.model.access.actor import FLEET, UNKNOWN
from fleet.model.snapshots.snapshot_policy import CLUSTER
from tests.support.ledger.fleet_setup import NAMESPACE, execute, rows
from tests.support.services import placement_setup
from tests.support.services.reschedule_setup import running

TENANT = f"{NAMESPACE}/contractor"
ADMIN = "system/admin"


def upgrade_twice(db):
    for _ in range(2):
        with db.migration_engine.begin() as conn, Operations.context(MigrationContext.configure(conn)):
            revision.upgrade()


def test_protection_is_the_tenants_only_if_its_last_event_says_so(db):
    ctx = placement_setup.context(db)
    placement_setup.node(db, ctx, "a")
    authors = {"tenant": [ADMIN, TENANT], "admin": [TENANT, ADMIN], "nameless": [UNKNOWN], "forgotten": [], "open": []}
    for name, actors in authors.items():
        uuid = running(ctx, {"name": name, "cpus": 1, "memory_mb": 64, "disk_gb": 1}).uuid
        with db.migration_engine.begin() as conn:
            for actor in actors:
                events.record(conn, "instance", uuid, "instance updated", {"after": {"protected": True}}, by=actor)
            events.record(conn, "instance", uuid, "instance updated", {"after": {"name": name}}, by=TENANT)
    execute(db, "UPDATE instances SET protected = 1 WHERE name <> 'open'")

    upgrade_twice(db)

    holders = {row["name"]: row["protected_by"] for row in rows(db, "SELECT name, protected_by FROM instances")}
    assert holders == {"tenant": "owner", "admin": "admin", "nameless": "admin", "forgotten": "admin", "open": None}


def test_weaker_policy_awaits_the_admin_unless_the_admin_has_set_it(db):
    policies = {"shop": (366, "shop/key"), "lab": (7, ADMIN), "bank": (1, "bank/key"), "system": (7, ADMIN)}
    for namespace in policies:
        namespaces.ensure(db, namespace)
    for namespace, (days, actor) in policies.items():
        snapshot_policies.change(db, namespace, {"every_seconds": days * 86_400}, by=actor)
    snapshot_policies.change(db, CLUSTER, {"every_seconds": 86_400}, by=FLEET)
    execute(db, "UPDATE snapshot_policies SET exception = NULL")

    upgrade_twice(db)

    marked = {policy.scope: policy.exception for policy in snapshot_policies.listing(db, None, 9) if policy.exception}
    assert marked == {"shop": "undecided", "lab": "accepted"}

"""Backups of the ledger, and the repairs after a restore."""

from unittest.mock import patch

from fleet.services.audit import domain_audit, domain_repairs, ledger_rebuild, survey
from fleet.services.audit.after_backup import discard_open_work
from fleet.services.disk_snapshots import rebuild as snapshot_rebuild
from fleet.services.disk_snapshots.store import DiskSnapshotStore
from tests.overlap import choices
from tests.overlap.steps.base import ADMIN, require, step
from tests.overlap.world import World

RESTORE_SECONDS = 30  # the leases in a backup have expired when the daemons start


@step(0, choices.before_backup)
def back_up(world):
    world.backup = world.db.sqlite.dump()


@step(0, choices.ways_to_restore)
def restore_ledger(world, by_hand=""):
    """The daemons restart on the backup. `by-hand`: the operator forgets to end the work that is open in it."""
    require(world.backup and len(world.backup["nodes"]) == len(world.nodes))
    for node in world.nodes.values():
        node.kill_worker()
    world.db.sqlite.load(world.backup)
    world.backup = None
    world.was_restored = True
    world.has_only_lost_guests = False
    if by_hand:
        survey.begin(world.db)  # the reconciler does this when MariaDB shows the load, which SQLite cannot
    else:
        discard_open_work(world.db, ADMIN.by)
    world.clock.sleep(RESTORE_SECONDS)
    world.start_control_plane()
    for row in world.db.rows("SELECT name, state FROM nodes"):
        node = world.nodes[row["name"]]
        node.is_registered = row["state"] != "deleted"
        node.host.meets_live_locks = True
        if node.host.is_on:
            node.start_worker()
            node.sample()


@step(0, choices.after_backup)
def rebuild_ledger(world):
    list(snapshot_rebuild.rebuild(world.db, DiskSnapshotStore(world.ctx.settings), ADMIN.by, dry_run=False))
    list(ledger_rebuild.rebuild(world.ctx, _audit(world), ADMIN.by, dry_run=False))


def delete_domain(world, name, instance_name):
    """`fleet ctl audit-domains --delete`. Only the settling does this."""
    whole = _audit(world)
    found = whole.one(world.uuids[instance_name], name, has_domain=True)
    domain_repairs.delete_domain(world.ctx, whole, found, ADMIN.by)


def adopt_domain(world, name, instance_name):
    """`fleet ctl audit-domains --adopt`. Only the settling does this."""
    found = _audit(world).one(world.uuids[instance_name], name, has_domain=True)
    domain_repairs.adopt_domain(world.ctx, found, ADMIN.by)


def _audit(world: World) -> domain_audit.Audit:
    with patch.object(domain_audit, "PARALLEL_NODES", 1):  # the ledger has one connection
        return domain_audit.audit(world.ctx)

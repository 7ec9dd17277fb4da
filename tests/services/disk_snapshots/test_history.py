"""Which snapshot an evacuation takes: the newest one in the history of the present disk."""

import pytest

from fleet.ledger.checks import retention
from fleet.model.access.actor import FLEET
from fleet.model.tasks.task import Move
from fleet.services.audit.after_backup import discard_open_work
from fleet.services.disk_snapshots import catalogue, history
from fleet.services.disk_snapshots.rebuild import rebuild
from fleet.services.operations.deletion.delete import delete_instance
from fleet.services.operations.engine.cancel import cancel
from fleet.services.operations.snapshots.restore import restore_instance
from fleet.services.tasks import evacuate
from fleet.services.tasks.evacuation_verdicts import UNKNOWN_DESCENT
from tests.support.databases import time_travel
from tests.support.ledger.fleet_setup import execute
from tests.support.rigs import sites
from tests.support.rigs.disk_snapshots import stop, store_of, taken
from tests.support.rigs.operation_steps import forked, running
from tests.support.rigs.sites import Outage

pytestmark = pytest.mark.system

site = sites.site_on_emptied_ledger


@pytest.fixture
def web(site: Outage) -> str:
    """A stopped instance with the snapshots `old` and `new`."""
    (uuid,) = site.fill(1)
    taken(site, uuid, "old")
    taken(site, uuid, "new")
    stop(site, uuid)
    return uuid


def begin_restore(site: Outage, uuid: str, name: str) -> str:
    return restore_instance(site.context, uuid, None, name, by=FLEET).operation_id or ""


def restore(site: Outage, uuid: str, name: str) -> None:
    assert site.carry_out(begin_restore(site, uuid, name)) == "done"


def delete(site: Outage, name: str) -> None:
    catalogue.delete(site.context, catalogue.find(site.db, name, None), by="test")


def newest(site: Outage, uuid: str) -> str | None:
    """Return the snapshot's name, with a question mark if it is a guess."""
    ancestor = history.newest_ancestor(site.db, site.instance(uuid))
    return ancestor and ancestor.snapshot.name + ("" if ancestor.is_certain else "?")


def foreseen(site: Outage, uuid: str, **options: bool) -> Move:
    site.kill("n1")
    return next(move for move in evacuate.preview(site.context, "n1", **options).moves if move.instance_uuid == uuid)


def as_written_by_0_2_0(site: Outage) -> None:
    execute(site.db, "UPDATE instances SET descent = NULL, descent_at = 0")
    execute(site.db, "UPDATE disk_snapshots SET descent = NULL")


def test_evacuation_keeps_a_rollback(site: Outage, web: str) -> None:
    restore(site, web, "old")
    assert foreseen(site, web, restore=True).details["data_lost"].endswith("s old.")

    task = site.run(site.evacuate(restore=True))

    old = catalogue.find(site.db, "old", None)
    assert (task.state, site.operation(task.moves[0].operation_id).params["snapshot"]) == ("done", old.uuid)
    assert newest(site, web) == "old"


def test_failure_names_the_older_snapshot_that_was_not_rejected(site: Outage, web: str) -> None:
    restore(site, web, "old")
    damaged = taken(site, web, "damaged")
    increment = store_of(site).path_of(damaged, "disk")
    increment.write_bytes(bytes(increment.stat().st_size))

    failed = site.run(site.evacuate(restore=True))

    assert f"`fleet node evacuate n1 --snapshot {web}=old --fenced --wait`" in failed.reason


def test_deleted_snapshots_leave_their_ancestors(site: Outage, web: str) -> None:
    restore(site, web, "old")
    taken(site, web, "branch")
    taken(site, web, "rejected")
    assert newest(site, web) == "rejected"
    restore(site, web, "branch")

    delete(site, "branch")
    assert newest(site, web) == "old"
    delete(site, "old")
    move = foreseen(site, web, restore=True)
    assert (move.details["action"], "a disk that it no longer has" in move.why) == ("lost", True)


def test_new_instance_descends_from_its_snapshot(site: Outage, web: str) -> None:
    copy = running(site, "n1", snapshot="new", disk_gb=0)
    taken(site, web, "later")
    site.carry_out(delete_instance(site.context, web, None, by=FLEET).operation_id or "")

    assert "snapshot new of another instance" in foreseen(site, copy, restore=True).details["data_lost"]
    delete(site, "new")
    assert newest(site, copy) == "old"


def test_fork_descends_from_the_disk_that_it_has_copied(site: Outage, web: str) -> None:
    earlier = begin_restore(site, web, "old")
    copy = forked(site, web)
    site.carry_out(earlier)
    assert site.carry_out(copy.operation_id) == "done"
    taken(site, web, "later")

    assert newest(site, copy.uuid) == "old"
    advice = "--restore uses snapshot old of another instance, i0"
    assert foreseen(site, copy.uuid).why.endswith(advice)
    assert foreseen(site, copy.uuid, rebuild=True).details["data_lost"].endswith(f"{advice}.")


def test_snapshot_of_another_instance_replaces_the_whole_history(site: Outage, web: str) -> None:
    (other,) = site.fill(1)
    taken(site, other, "foreign")
    restore(site, web, "foreign")
    taken(site, other, "later")

    assert newest(site, web) == "foreign"


def test_rebuilt_disk_has_no_history(site: Outage, web: str) -> None:
    assert site.run(site.evacuate(rebuild=True)).state == "done"
    assert newest(site, web) is None


def test_restore_that_leaves_the_disk_leaves_its_history(site: Outage, web: str) -> None:
    operation = begin_restore(site, web, "old")
    assert newest(site, web) == "new"
    cancel(site.context, site.operation(operation), by=FLEET)
    old = catalogue.find(site.db, "old", None)
    (store_of(site).folder / old.uuid / "disk.qcow2").write_bytes(bytes(old.size_bytes))

    assert site.carry_out(begin_restore(site, web, "old")) == "failed"
    assert newest(site, web) == "new"


def test_restore_that_dies_with_its_node_makes_the_descent_unknown(site: Outage, web: str) -> None:
    begin_restore(site, web, "old")
    execute(site.db, "UPDATE operations SET step = 'replace' WHERE kind = 'restore'")
    assert UNKNOWN_DESCENT in foreseen(site, web, restore=True).details["data_lost"]

    task = site.run(site.evacuate(restore=True))

    assert "since snapshot new" in task.moves[0].details["data_lost"]
    assert UNKNOWN_DESCENT in task.moves[0].details["data_lost"]
    assert newest(site, web) == "new"


def test_unknown_descent_takes_the_latest_until_the_next_snapshot(site: Outage, web: str) -> None:
    copy = running(site, "n1", snapshot="old", disk_gb=0)
    as_written_by_0_2_0(site)
    assert (newest(site, web), newest(site, copy)) == ("new?", "old?")

    taken(site, web, "next")
    assert newest(site, web) == "next"
    delete(site, "next")
    assert newest(site, web) == "new?"


def test_restore_by_0_2_0_counts_and_outlasts_its_retention(site: Outage, web: str) -> None:
    restore(site, web, "old")
    assert len(retention.OLD_OPERATIONS.all(site.db, age_us=0, batch=100)) == 5
    as_written_by_0_2_0(site)

    assert newest(site, web) == "old"
    assert len(retention.OLD_OPERATIONS.all(site.db, age_us=0, batch=100)) == 4


def test_restored_database_knows_no_descent(site: Outage, web: str) -> None:
    restore(site, web, "old")
    discard_open_work(site.db, "test")
    assert newest(site, web) == "new?"


def test_manifest_keeps_the_descent(site: Outage, web: str) -> None:
    restore(site, web, "old")
    taken(site, web, "branch")
    execute(site.db, "DELETE FROM disk_snapshots")
    list(rebuild(site.db, store_of(site), "test", dry_run=False))

    restore(site, web, "branch")
    delete(site, "branch")
    assert newest(site, web) == "old"


# The clock steps back


def test_restore_rejects_the_snapshots_of_a_clock_that_was_ahead(site: Outage, web: str) -> None:
    with time_travel.ago(site.db, 20):
        restore(site, web, "old")
        assert newest(site, web) == "old"
    with time_travel.ago(site.db, 40):
        taken(site, web, "branch")
        assert newest(site, web) == "branch"


def test_later_snapshot_is_the_newer_one(site: Outage, web: str) -> None:
    with time_travel.ago(site.db, 20):
        latest = taken(site, web, "latest")

    assert newest(site, web) == "latest"
    assert history.predecessor(site.db, latest) == catalogue.find(site.db, "new", None)


def test_copies_do_not_descend_from_later_snapshots_of_their_source(site: Outage, web: str) -> None:
    created = running(site, "n1", snapshot="new", disk_gb=0)
    fork = forked(site, web)
    assert site.carry_out(fork.operation_id) == "done"
    delete(site, "new")
    delete(site, "old")

    with time_travel.ago(site.db, 20):
        taken(site, web, "later")

    assert (newest(site, created), newest(site, fork.uuid)) == (None, None)


def test_restore_in_doubt_counts_although_the_descent_has_a_later_time(site: Outage, web: str) -> None:
    restore(site, web, "new")
    with time_travel.ago(site.db, 20):
        operation = begin_restore(site, web, "old")
    execute(site.db, f"UPDATE operations SET step = 'replace' WHERE uuid = '{operation}'")

    assert newest(site, web) == "new?"


def test_rebuilt_ledger_continues_the_order_of_the_manifests(site: Outage, web: str) -> None:
    with time_travel.ago(site.db, 20):
        taken(site, web, "third")
    execute(site.db, "DELETE FROM disk_snapshots")
    execute(site.db, "UPDATE instances SET history_at = 0, descent = NULL")
    list(rebuild(site.db, store_of(site), "test", dry_run=False))
    assert newest(site, web) == "third?"

    with time_travel.ago(site.db, 40):
        fourth = taken(site, web, "fourth")

    assert newest(site, web) == "fourth"
    assert history.predecessor(site.db, fourth) == catalogue.find(site.db, "third", None)

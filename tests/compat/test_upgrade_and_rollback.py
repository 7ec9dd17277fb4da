"""The steps of docs/operator/upgrade.md, with the real daemons of an earlier release."""

from functools import partial

import pytest

from tests.compat.installation import (
    CREATE_POINT,
    FIFTH,
    FIRST,
    FOURTH,
    MIGRATION_POINTS,
    SECOND,
    SIXTH,
    SNAPSHOT_POINT,
    THIRD,
    Installation,
    from_releases,
)
from tests.support.ledger.fleet_setup import rows
from tests.support.rigs.api_load import wait_until_all_is_done

pytestmark = [pytest.mark.system, pytest.mark.timeout(900)]

ALARMS = """
    SELECT message FROM events WHERE message IN ('database restored', 'capacity counter corrected')
    UNION ALL SELECT name FROM nodes WHERE state <> 'active'
"""


def hold_operations(fleet: Installation) -> dict[str, list[str]]:
    """Leave open what the release has of migrations, a snapshot and a create. Return the guests by their last node."""
    points = () if fleet.release is FIRST else MIGRATION_POINTS
    moving = [fleet.create(f"moving-{number}", "n1") for number in range(len(points))]
    saved = fleet.create("saved", "n2")
    wait_until_all_is_done(fleet.rig)
    if fleet.release not in {FIRST, SECOND}:
        fleet.hold(SNAPSHOT_POINT, partial(fleet.call, "POST", f"/instances/{saved}/snapshots", name="held"))
    fleet.hold(CREATE_POINT, partial(fleet.create, "new", "n1"))
    for point, uuid in zip(points, moving, strict=True):
        fleet.hold(point, partial(fleet.call, "POST", f"/instances/{uuid}/migrate", node="n2"))
    [new] = rows(fleet.rig.db, "SELECT uuid FROM instances WHERE name = 'new'")
    return {"n1": [new["uuid"]], "n2": [saved, *moving]}


def assert_all_has_succeeded(fleet: Installation, guests: dict[str, list[str]]) -> None:
    wait_until_all_is_done(fleet.rig)
    assert rows(fleet.rig.db, "SELECT kind, error FROM operations WHERE state <> 'done'") == []
    fleet.assert_guests(guests)
    if fleet.release not in {FIRST, SECOND}:
        assert [(one["name"], one["state"]) for one in fleet.call("GET", "/snapshots")["items"]] == [("held", "ready")]
    assert rows(fleet.rig.db, ALARMS) == []


@from_releases(SIXTH, FIFTH, soak=(FIRST, SECOND, THIRD, FOURTH))
def test_open_operations_end_after_the_upgrade(fleet: Installation) -> None:
    fleet.add_nodes()
    guests = hold_operations(fleet)
    fleet.stop_all()

    archive = fleet.upgrade_ledger()
    fleet.start_all()

    assert_all_has_succeeded(fleet, guests)
    assert fleet.rig.differences() == []
    assert "ledger.was_loaded" not in "".join(log.read_text() for log in fleet.rig.folder.glob("reconciler-*.log"))
    assert fleet.upgrade_ledger() == archive


@from_releases(SIXTH, soak=(FIRST, SECOND, THIRD, FOURTH, FIFTH))
def test_old_release_ends_its_operations_if_no_new_daemon_has_run(fleet: Installation) -> None:
    fleet.add_nodes()
    guests = hold_operations(fleet)
    fleet.wait_for_rows("SELECT 1 FROM leases WHERE expires_at > {now}")
    assert "sf-reconciler is running" in fleet.ctl("upgrade-ledger", str(fleet.rig.folder / "backups")).out
    fleet.stop_all()
    archive = fleet.upgrade_ledger()

    assert fleet.ctl("check-rollback").code == 0
    assert fleet.roll_back_ledger(archive)["is_unchanged"]
    fleet.start_all(**fleet.old)

    assert_all_has_succeeded(fleet, guests)
    assert "ledger.was_loaded" not in "".join(log.read_text() for log in fleet.rig.folder.glob("reconciler-*.log"))
    assert not fleet.roll_back_ledger(archive)["is_loaded_now"]
    fleet.old_ctl("verify-ledger")


@from_releases(SIXTH)  # earlier releases cannot read the file of a simulated node that this one has written
def test_rollback_keeps_the_guests_and_snapshots_of_the_new_release(fleet: Installation) -> None:
    rig = fleet.rig
    fleet.add_nodes()
    moved = fleet.create("moved", "n1")
    deleted = fleet.create("deleted", "n1")
    fleet.finish("POST", "/instances/moved/snapshots", name="before")
    fleet.stop_all()
    archive = fleet.upgrade_ledger()
    fleet.start_all()
    created = fleet.create("created", "n1")
    fleet.finish("POST", "/instances/moved/migrate", node="n2")
    fleet.finish("DELETE", "/instances/deleted")
    fleet.finish("POST", "/instances/created/snapshots", name="after")

    checked = fleet.ctl("check-rollback")
    assert checked.code == 1
    assert {(row["kind"], row["name"].partition(" ")[0], row["change"]) for row in checked.json["changes"]} == {
        ("instance", "system/created", "added"),
        ("instance", "system/moved", "moved"),
        ("instance", "system/deleted", "removed"),
        ("snapshot", "system/after", "added"),
    }
    assert checked.json["unreadable"] == []
    fleet.stop_all()
    assert fleet.roll_back_ledger(archive)["needs_after_restore"]
    fleet.old_ctl("after-restore", "--daemons-stopped")
    fleet.start_all(**fleet.old)
    fleet.old_ctl("rebuild-ledger")

    fleet.assert_guests({"n1": [created], "n2": [moved]})
    assert {one["name"] for one in fleet.call("GET", "/snapshots")["items"]} == {"before", "after"}
    fleet.finish("DELETE", f"/instances/{deleted}")
    fleet.finish("POST", "/instances/created/stop")
    fleet.finish("POST", "/instances/created/restore", snapshot="after")
    assert rows(rig.db, "SELECT kind, error FROM operations WHERE state <> 'done'") == []
    fleet.old_ctl("verify-ledger")
    fleet.old_ctl("audit-domains")
    assert not fleet.roll_back_ledger(archive)["needs_after_restore"]

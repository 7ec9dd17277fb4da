"""0.4.0 works beside an ISO, and beside the guests of a newer host."""

import pytest

from fleet.ledger.checks.rollback import blockers
from fleet.ledger.db import migrate
from tests.compat.installation import FIFTH, Installation, from_releases
from tests.support.storage.iso_files import add_iso

pytestmark = [pytest.mark.system, pytest.mark.timeout(900)]


@from_releases(FIFTH)
def test_old_api_lists_an_iso_and_old_worker_makes_plain_guests(fleet: Installation) -> None:
    fleet.add_nodes()
    migrate.migrate(fleet.rig.db)
    add_iso(fleet.rig.db)
    assert [image["name"] for image in fleet.call("GET", "/images")["items"]] == ["installer"]

    fleet.restart("reconciler", "api", "n2")
    fleet.assert_all_run_on("n1", fleet.create("plain", "n1"))
    box = fleet.create("box", "n2", cdroms=["installer"])
    fleet.assert_all_run_on("n2", box)

    assert {found.name for found in blockers(fleet.rig.db, FIFTH.revision)} == {"installer", "box"}
    fleet.restart("api", **fleet.old)
    assert {instance["name"] for instance in fleet.call("GET", "/instances")["items"]} == {"plain", "box"}
    assert fleet.call("GET", f"/instances/{box}")["state"] == "running"

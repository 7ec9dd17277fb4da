"""A control host of 0.4.0 that joins after chains were made can neither break nor misread them."""

import pytest

from fleet.ledger.db import migrate
from tests.compat.installation import FIFTH, NODES, Installation, from_releases

pytestmark = [pytest.mark.system, pytest.mark.timeout(900)]


@from_releases(FIFTH)
def test_old_api_deletes_no_parent_and_serves_no_increment(fleet: Installation) -> None:
    fleet.add_nodes()
    migrate.migrate(fleet.rig.db)
    fleet.restart("reconciler", "api", "resources", *NODES)
    fleet.call("PUT", "/admin/config/INCREMENTAL_SNAPSHOTS", value=True)
    fleet.restart("api")  # no cache has the earlier value
    for name in ("kept", "hidden"):
        fleet.create(name, "n1")
        for snapshot in ("parent", "child"):
            fleet.finish("POST", f"/instances/{name}/snapshots", name=f"{name}-{snapshot}")
    fleet.call("DELETE", "/snapshots/hidden-parent")

    fleet.restart("api", **fleet.old)
    old = fleet.api.client()
    names = {snapshot["name"] for snapshot in fleet.call("GET", "/snapshots")["items"]}
    assert names == {"kept-parent", "kept-child", "hidden-child"}
    assert old.call("DELETE", "/snapshots/kept-parent").status >= 500
    assert old.call("GET", "/snapshots/kept-child/disk").status == 409

    fleet.restart("api")
    for name in ("kept", "hidden"):
        fleet.finish("POST", f"/instances/{name}/stop")
        fleet.finish("POST", f"/instances/{name}/restore", snapshot=f"{name}-child")
    fleet.wait_for_rows("SELECT 1 FROM operations WHERE kind = 'restore' AND state = 'done'", 2)

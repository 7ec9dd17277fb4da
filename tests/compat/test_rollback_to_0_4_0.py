"""Each later feature prevents the rollback until its remedy is applied. Release 0.4.0 then works on the ledger."""

import json

import pytest

from fleet.cli.app import run
from fleet.ledger.checks.rollback import blockers
from fleet.ledger.db import migrate
from tests.compat.installation import FIFTH, NODES, Installation, from_releases
from tests.support.ledger.fleet_setup import rows

pytestmark = [pytest.mark.system, pytest.mark.timeout(900)]

IPV4 = {"subnet": "192.0.2.0/24", "gateway": "192.0.2.1", "range": "192.0.2.10-192.0.2.20", "dns": ["192.0.2.2"]}
IPV6 = {"second_subnet": "2001:db8::/64", "second_gateway": "2001:db8::1", "second_range": "2001:db8::10-2001:db8::20"}
NAMED = {"addresses": ["192.0.2.50/24"]}
GUESTS = ("before", "dual", "named")


def in_use(fleet: Installation) -> set[str]:
    return {blocker.feature for blocker in blockers(fleet.rig.db, FIFTH.revision)}


def use_and_leave_inherited_settings(fleet: Installation) -> None:
    fleet.create("named", "n1", networks=["own"], fixed_addresses={"own": NAMED})
    assert in_use(fleet) == {"a named address with the gateway or the DNS servers of its network"}

    complete = NAMED | {"gateways": [IPV4["gateway"]], "dns": IPV4["dns"]}
    fleet.finish("PATCH", "/instances/named", fixed_addresses={"own": complete})


def use_and_leave_dual_stack(fleet: Installation) -> None:
    fleet.call("PATCH", "/networks/own", **IPV6, exclude=["192.0.2.19"])
    fleet.create("dual", "n1", networks=["own"])
    assert "a network with two subnets, or with exclusions" in in_use(fleet)

    fleet.finish("DELETE", "/instances/dual")
    fleet.call("PATCH", "/networks/own", **dict.fromkeys(IPV6), exclude=[])
    fleet.create("dual", "n1", networks=["own"])


def use_and_leave_notes(fleet: Installation) -> None:
    fleet.finish("PATCH", "/instances/before", notes="Ask Ann first")
    assert in_use(fleet) == {"notes"}

    fleet.finish("PATCH", "/instances/before", notes="")


def use_and_leave_guards(fleet: Installation) -> None:
    keys = ("CONFIRM_DATA_LOSS", "UNIQUE_NAMES")
    for key in keys:
        fleet.call("PUT", f"/admin/config/{key}", value=True)
    assert in_use(fleet) == {"questions before a loss of data", "unique names"}

    for key in keys:
        fleet.call("DELETE", f"/admin/config/{key}")


@from_releases(FIFTH)
def test_rollback_is_refused_until_each_feature_is_given_up(fleet: Installation) -> None:
    rig = fleet.rig
    fleet.add_nodes()
    fleet.call("POST", "/networks", name="own", node_network="lan", **IPV4)
    fleet.create("before", "n1", networks=["own"])
    migrate.migrate(rig.db)
    fleet.restart("reconciler", "api", "resources", *NODES)

    for step in (use_and_leave_inherited_settings, use_and_leave_dual_stack, use_and_leave_notes, use_and_leave_guards):
        step(fleet)
        assert in_use(fleet) == set()
    # None of this blocks, so the earlier release must cope with what it stores.
    fleet.call("PATCH", "/networks/own", dns=["192.0.2.3"])
    fleet.finish("POST", "/instances/before/stop")
    fleet.finish("POST", "/instances/before/start")
    fleet.finish("POST", "/instances/before/snapshots", name="nightly")
    fleet.finish("POST", "/instances/before/fork", name="copy")
    assert in_use(fleet) == set()

    fleet.roll_back()

    assert fleet.failing_reads() == []
    fleet.create("restored", "n1", snapshot="nightly", networks=["own"])
    for name in (*GUESTS, "copy", "restored"):
        fleet.finish("POST", f"/instances/{name}/migrate", node="n2")
        fleet.assert_all_run_on("n2", fleet.call("GET", f"/instances/{name}")["uuid"])
    fleet.stop("reconciler")
    assert json.loads(fleet.run_old("daemons.reconciler", "--once"))["corrections"] == []
    assert rows(rig.db, "SELECT kind, error FROM operations WHERE state <> 'done'") == []
    assert rig.differences() == []
    assert all(process.poll() is None for process in fleet.daemons.values()), rig.logs()


@from_releases(FIFTH)
def test_command_on_a_terminal_deletes_through_the_earlier_api(fleet: Installation, monkeypatch) -> None:
    """It asks for CONFIRM_DATA_LOSS, on a route that this API lacks."""
    fleet.add_nodes()
    fleet.create("web", "n1")
    monkeypatch.setenv("FLEET_URL", f"http://127.0.0.1:{fleet.api.port}")
    monkeypatch.setenv("FLEET_KEY_FILE", str(fleet.rig.folder / "admin.key"))
    monkeypatch.setenv("XDG_CACHE_HOME", str(fleet.rig.folder))
    monkeypatch.setattr("fleet.cli.question.has_terminal", lambda: True)

    assert run(["instance", "delete", "web", "--wait"]) == 0

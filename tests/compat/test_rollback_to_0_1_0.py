"""Release 0.1.0 works on a ledger in which later features were used."""

import json
from typing import Any

import httpx
import pytest

from fleet.ledger.db import migrate
from tests.compat.installation import (
    FIRST,
    SECOND,
    Installation,
    from_releases,
)
from tests.servers import HOST
from tests.support.api.served import METRICS
from tests.support.ledger.fleet_setup import execute
from tests.support.rigs.api_load import wait_for, wait_until_all_is_done
from tests.support.rigs.rig import WAIT_SECONDS_MAX

pytestmark = [pytest.mark.system, pytest.mark.timeout(900)]


@from_releases(SECOND)
def test_update_reaches_the_domain_after_the_upgrade_and_the_old_release_reads_it(fleet: Installation) -> None:
    rig = fleet.rig
    fleet.add_nodes()
    migrate.migrate(rig.db)
    fleet.restart("api")
    uuid = fleet.create("web", "n1", unique_name=True)
    wait_until_all_is_done(rig)

    fleet.call("PATCH", f"/instances/{uuid}", name="db", tags={"role": "db"}, protected=True)
    fleet.call("POST", f"/instances/{uuid}/reboot")
    wait_until_all_is_done(rig)
    assert [domain.name for domain in rig.driver("n1").domains()] == ["web"]
    fleet.upgrade_node("n1")
    wait_for(rig, lambda: rig.driver("n1").domains()[0].protected, what="the new worker writes the update")

    fleet.restart("n1", "api", **fleet.old)
    fleet.call("POST", "/instances/db/migrate", node="n2")
    wait_until_all_is_done(rig)
    fleet.assert_all_run_on("n2", uuid)
    assert fleet.call("GET", "/instances/db")["tags"] == {"role": "db"}


@from_releases(SECOND)
def test_old_release_keeps_a_claim_that_never_expires(fleet: Installation) -> None:
    path = "/auth/namespaces/system/claims"
    limits = {"limit_cpus": 1, "limit_memory_mb": 1024, "limit_disk_gb": 10}
    fleet.call("PUT", "/admin/config/CLAIM_ENFORCEMENT", value="hard")
    fleet.call("POST", "/nodes", name="n1")
    fleet.call("PUT", "/nodes/n1/metrics", age_seconds=0, metrics=METRICS)
    migrate.migrate(fleet.rig.db)
    fleet.restart("api")
    claim = fleet.call("POST", path, **limits, expires_in_seconds=None)

    fleet.restart("api", **fleet.old)
    fleet.create("within", "n1")

    assert json.loads(fleet.run_old("daemons.reconciler", "--once"))["corrections"] == []
    assert fleet.api.client().call("POST", "/instances", {"cpus": 1, "memory_mb": 256}).status == 403
    grown = fleet.call("PUT", f"{path}/{claim['uuid']}", limit_cpus=2)
    assert (grown["coverage_state"], grown["used_cpus"], grown["expires_at"][:10]) == ("active", 1, "9999-01-01")
    fleet.call("GET", "/metrics")
    fleet.call("GET", f"{path}/{claim['uuid']}/events")


@from_releases(SECOND)
def test_rollback_keeps_guests_with_new_features_for_the_next_upgrade(fleet: Installation) -> None:
    rig = fleet.rig
    fleet.add_nodes()
    migrate.migrate(rig.db)
    fleet.restart("reconciler", "api", "n1")
    fixed = {"networks": ["lan"], "fixed_addresses": {"lan": {"addresses": ["192.0.2.5/24"]}}}
    restored = fleet.create("restored", "n1")
    addressed = fleet.create("addressed", "n1", **fixed)
    paused = fleet.create("paused", "n1", snapshot_every_seconds=366 * 86_400, restart="on-failure")
    wait_until_all_is_done(rig)
    for action, body in (("snapshots", {"name": "kept"}), ("stop", {}), ("restore", {"snapshot": "kept"})):
        fleet.call("POST", f"/instances/{restored}/{action}", **body)
        wait_until_all_is_done(rig)

    fleet.call("PATCH", f"/instances/{paused}", snapshot_every_seconds=0, restart="no")
    fleet.prepare_rollback(SECOND)
    fleet.restart("n1", "api", "reconciler", **fleet.old)
    execute(rig.db, "UPDATE instances SET pause_reason = 'user' WHERE uuid = :uuid", uuid=paused)

    for path in ("/operations", "/instances", "/nodes", "/admin/events", "/metrics"):
        fleet.call("GET", path)
    for decision in fleet.call("GET", "/decisions")["items"]:
        fleet.call("GET", f"/decisions/{decision['id']}")
    for uuid in (restored, addressed):
        answer = fleet.api.client().call("POST", f"/instances/{uuid}/migrate", {"node": "n2"})
        assert (answer.status, "unknown field" in answer.body["detail"]) == (400, True)
    fleet.call("POST", f"/instances/{restored}/start")
    fleet.call("POST", f"/instances/{paused}/migrate", node="n2")
    fleet.assert_all_run_on("n2", paused)

    fleet.restart("api")
    for uuid in (restored, addressed):
        fleet.call("POST", f"/instances/{uuid}/migrate", node="n2")
    fleet.assert_all_run_on("n2", restored, addressed)
    assert fleet.call("GET", "/snapshots/kept")["state"] == "ready"
    assert all(process.poll() is None for process in fleet.daemons.values()), rig.logs()


@from_releases(SECOND, soak=(FIRST,))
def test_old_release_rejects_a_read_only_key_and_its_tokens(fleet: Installation) -> None:
    def send(method: str, path: str, token: str = "none", **body: Any) -> httpx.Response:
        url = f"http://{HOST}:{fleet.api.port}{path}"
        headers = {"Authorization": f"Bearer {token}"}
        return httpx.request(method, url, json=body or None, headers=headers, timeout=WAIT_SECONDS_MAX)

    keys = "/auth/namespaces/system/keys"
    [admin_key] = fleet.call("GET", keys)["items"]
    migrate.migrate(fleet.rig.db)
    fleet.restart("api")
    reader = {"namespace": "system", "key": fleet.call("POST", keys, name="reader", read_only=True)["key"]}
    token = send("POST", "/auth", **reader).json()["token"]
    assert send("GET", "/nodes", token).status_code == 200

    fleet.restart("api", **fleet.old)
    assert send("POST", "/auth", **reader).status_code == 401
    assert send("GET", "/nodes", token).status_code == 401
    assert fleet.api.client().call("POST", f"{keys}/reader/rotate", {"grace_seconds": 60}).status == 404
    assert fleet.api.client().call("DELETE", f"{keys}/{admin_key['name']}").body["state"] == "last_key"
    # An ordinary key of the same name does not lend its rights to the token.
    fleet.call("POST", keys, name="reader")
    assert send("GET", "/nodes", token).status_code == 401
    fleet.call("DELETE", f"{keys}/reader")

    fleet.restart("api")
    assert send("GET", "/nodes", token).status_code == 200
    assert send("POST", "/nodes", token, name="n1").status_code == 403

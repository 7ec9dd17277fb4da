"""`?dry_run=true` changes nothing, and has the refusal or the warnings of the request that follows it."""

from base64 import b64encode
from dataclasses import asdict, replace
from typing import Any
from unittest.mock import Mock

import pytest
from fastapi.routing import APIRoute
from sqlalchemy import inspect

from fleet.api import dry_run
from fleet.ledger.checks import address_list
from fleet.ledger.nodes import samples
from fleet.ledger.records.access import namespaces, people
from fleet.ledger.records.snapshots import snapshot_policies
from fleet.ledger.records.task_state import maintenance_guests
from fleet.model.access.actor import FLEET
from fleet.model.access.person import Person
from fleet.model.domains.domain import DomainState
from fleet.model.storage import storage_pools
from fleet.model.storage.storage_pools import PoolSample
from fleet.queue.jobs import WakeUp
from fleet.services.audit.adopt import adopt
from fleet.services.base import namespace_limits
from fleet.services.images import digests
from fleet.services.operations.deletion.delete import delete_instance
from fleet.services.scheduling import misspellings
from fleet.storage.formats.image_file import HEAD_BYTES
from tests.hypervisor.image_files import digest, serving
from tests.support.api.api_client import client_for
from tests.support.guests.cdroms import boot_cdrom, boot_disk
from tests.support.ledger.fleet_setup import execute
from tests.support.rigs import sites
from tests.support.rigs.chains import file_of, flip_a_bit, stopped_guest, verify
from tests.support.rigs.disk_snapshots import store_of
from tests.support.rigs.domains import foreign, put
from tests.support.rigs.operation_steps import carry_on
from tests.support.rigs.sites import Outage
from tests.support.services.mock_provider import MockProvider

pytestmark = pytest.mark.system
site = sites.site_on_emptied_ledger
NEVER_BESIDE_DB = {"resource": "virtual_machine", "operator": "has_not", "tags": {"role": "db"}}
SMALL = {"cpus": 1, "memory_mb": 512, "disk_gb": 1}


def has_dry_run(route: APIRoute) -> bool:
    """As a parameter, or as a field of its body."""
    body_type = route.body_field.field_info.annotation if route.body_field else None
    return dry_run.is_taken_by(route.endpoint) or "dry_run" in getattr(body_type, "model_fields", ())


class Twice:
    """Sends each request as a dry run, and then for real."""

    def __init__(self, site: Outage) -> None:
        self.site = site
        self.woken: list[WakeUp] = []
        self.client = client_for(replace(site.context, wake=self.woken.append))
        self.routes = [route for route in self.client.app.routes if isinstance(route, APIRoute)]
        self.proven: set[str | None] = set()  # the dry run has changed nothing, and the request has changed something
        # A process stores its view of the fleet for its next decisions, whichever request makes it read that.
        self._tables = set(inspect(site.db.engine).get_table_names()) - {"decision_bases"}
        namespaces.ensure(site.db, "system")

    def _stored(self) -> dict[Any, Any]:
        site = self.site
        assert site.context.flush_wake_ups(30)
        with site.db.engine.connect() as conn:
            tables = {table: conn.exec_driver_sql(f"SELECT * FROM `{table}`").all() for table in self._tables}
        marks = store_of(site).folder / "hosts"  # with these, a control host checks that it sees the shared store
        paths = (path for path in site.folder.rglob("*") if path.is_file() and path.parent != marks)
        files = {path: path.stat().st_mtime_ns for path in paths}
        for key in site.client.scan_iter():
            site.client.persist(key)  # on a slow machine, a wake-up would expire during the walk
        queues = {key: site.client.dump(key) for key in site.client.scan_iter()}
        return {**tables, **files, **queues, "woken": len(self.woken)}

    def _send(self, request: str, body: Any) -> tuple[Any, Any]:
        method, path = request.split()
        route = next(route for route in self.routes if method in route.methods and route.path_regex.match(path))
        address_list.complete(self.site.db)  # the reconciler's work, which a question about addresses catches up on
        before = self._stored()
        if dry_run.is_taken_by(route.endpoint):
            dry = self.client.request(method, f"{path}?dry_run=true", json=body)
        else:
            dry = self.client.request(method, path, json={**body, "dry_run": True})
        assert self._stored() == before, request
        real = self.client.request(method, path, json=body)
        if dry.is_success and route.operation_id not in self.proven and self._stored() != before:
            self.proven.add(route.operation_id)
        return dry, real

    def accepted(self, request: str, body: Any = None) -> dict[str, Any]:
        dry, real = self._send(request, body)
        assert real.is_success, real.text
        answer = real.json() if real.content else {}
        assert (dry.status_code, dry.json()) == (203, {"warnings": answer.get("warnings", [])})
        return answer

    def planned(self, request: str, body: dict[str, Any]) -> dict[str, Any]:
        """For a route whose dry run returns a plan."""
        dry, real = self._send(request, body)
        assert (dry.status_code, real.is_success) == (200, True), (dry.text, real.text)
        return dict(real.json())

    def refused(self, request: str, body: Any = None) -> str:
        dry, real = self._send(request, body)
        assert real.status_code >= 400, real.text
        assert (dry.status_code, dry.json()["detail"]) == (real.status_code, real.json()["detail"])
        return str(real.json()["detail"])


@pytest.fixture
def twice(site: Outage) -> Twice:
    return Twice(site)


def test_no_dry_run_of_any_route_changes_the_ledger_the_queues_or_a_file(site: Outage, twice: Twice) -> None:
    """A new route with a dry run needs an accepted request in one of these walks."""
    for walk in (on_an_instance, on_snapshots, on_disks_and_images, on_administration, on_nodes, on_a_maintenance):
        walk(site, twice)
    on_people(site, twice)
    backtest = twice.accepted("POST /admin/backtests", {"history_seconds": 3600})  # last: it writes in the background
    twice.client.post(f"/admin/backtests/{backtest['id']}/cancel")

    assert twice.proven == {route.operation_id for route in twice.routes if has_dry_run(route)}


def on_an_instance(site: Outage, twice: Twice) -> None:
    (uuid,) = site.fill(1, disk_gb=2)
    path = f"/instances/{uuid}"

    assert "cannot shrink" in twice.refused(f"POST {path}/resize", {"disk_gb": 1})
    explained = twice.client.post("/placements/explain", json={"instance": uuid, "reason": "resize", "disk_gb": 1})
    assert "cannot shrink" in explained.json()["detail"]
    twice.refused(f"POST {path}/resize", {"memory_mb": 2**21})
    twice.refused(f"POST {path}/fork", {"name": "i0"})
    twice.refused(f"POST {path}/rescue", {"image": "unknown"})
    twice.refused(f"PUT {path}/cdroms/1", {"image": "unknown"})
    twice.refused(f"DELETE {path}/disks/unknown")
    for verb, body in (("resize", {"disk_gb": 3}), ("fork", {"name": "copy"}), ("reboot", {}), ("stop", {})):
        twice.accepted(f"POST {path}/{verb}", body)
        site.work()
    twice.refused(f"POST {path}/reboot")
    start = twice.accepted(f"POST {path}/start")["operation_id"]
    twice.refused(f"POST /operations/{start}/retry")
    twice.refused(f"POST /operations/{start}/finish")
    twice.accepted(f"POST /operations/{start}/cancel")
    twice.refused(f"POST /operations/{start}/cancel")
    execute(site.db, "UPDATE operations SET state = 'failed' WHERE uuid = :uuid", uuid=start)
    twice.accepted(f"POST /operations/{start}/retry")
    site.work()
    twice.planned(f"PATCH {path}", {"notes": "new"})
    migration = twice.planned(f"POST {path}/migrate", {})["operation_id"]
    twice.accepted(f"POST /operations/{migration}/finish")
    carry_on(site, migration)
    site.work()
    twice.accepted(f"DELETE {path}")
    twice.planned("POST /instances/batch", {"instance": {"name": "member", **SMALL}, "count": 2})
    twice.accepted("POST /instances", SMALL)
    site.work()
    old = put(site, "n2", replace(foreign("old"), state=DomainState.SHUT_OFF))
    adopt(site.context, "n2", old.name, by=FLEET)
    twice.planned(f"POST /instances/{old.uuid}/takeover", {"instance": {"name": "old", **SMALL}, "last_start": 0})
    site.work()


def on_snapshots(site: Outage, twice: Twice) -> None:
    guest = stopped_guest(site)
    guest.add_data_disk()
    snapshot = guest.take("first")
    restore = f"POST /instances/{guest.uuid}/restore"

    assert "does not hold a disk" in twice.refused(restore, {"snapshot": "first", "disks": ["unknown"]})
    twice.refused(f"POST /instances/{guest.uuid}/snapshots", {"name": "first"})
    flip_a_bit(file_of(site, snapshot))
    verify(site, snapshot)
    assert "disk root of snapshot first is damaged" in twice.refused(restore, {"snapshot": "first"})
    assert "has a damaged file" in twice.accepted(restore, {"snapshot": "first", "disks": ["data"]})["warnings"][-1]
    twice.refused("DELETE /snapshots/first")
    site.work()
    twice.accepted("POST /snapshots/first/verify")
    twice.accepted("DELETE /snapshots/first")
    twice.accepted(f"POST /instances/{guest.uuid}/snapshots", {"name": "second"})
    site.work()
    delete_instance(site.context, guest.uuid, None, by=FLEET)
    site.work()
    twice.planned("POST /instances/recreate", {"snapshot": "second"})
    site.work()
    stray = store_of(site).folder / site.context.new_uuid()
    stray.mkdir()
    (stray / "disk.qcow2").write_bytes(b"x")
    leftovers = twice.client.get("/storage/leftovers").json()["items"]
    twice.accepted(f"DELETE /storage/leftovers/{next(one['id'] for one in leftovers if one['path'] == str(stray))}")


def on_disks_and_images(site: Outage, twice: Twice) -> None:
    (uuid,) = site.fill(1)
    path = f"/instances/{uuid}"
    for name, content in (("disc", boot_cdrom("disc")), ("disk", boot_disk("disk"))):
        (site.folder / name).write_bytes(content)
        twice.accepted("POST /images", {"name": name, "path": str(site.folder / name), "arch": "amd64"})
    site.publish(**{storage_pools.METRIC: {"bulk": asdict(PoolSample(total_gb=100, free_gb=100, foreign_gb=0))}})

    for send, request, body in (
        (twice.planned, f"POST {path}/disks", {"name": "data", "size_gb": 1}),
        (twice.planned, f"PATCH {path}/disks/data", {"size_gb": 2}),
        (twice.accepted, f"DELETE {path}/disks/data", None),
        (twice.accepted, f"PUT {path}/cdroms/1", {"image": "disc"}),
        (twice.accepted, f"DELETE {path}/cdroms/1", None),
        (twice.accepted, "DELETE /images/disc", None),
    ):
        send(request, body)
        site.work()
    move = twice.planned(f"POST {path}/disks/root/move", {"pool": "bulk"})["operation_id"]
    twice.accepted(f"POST /operations/{move}/cancel")
    site.stop(uuid)
    site.work()
    rescue = twice.accepted(f"POST {path}/rescue", {"image": "disk"})["operation_id"]
    twice.accepted(f"POST /operations/{rescue}/cancel")
    site.work()


def on_people(site: Outage, twice: Twice) -> None:
    grant = {"namespace": "system", "group": "web", "role": "viewer"}
    client = {"client_id": "fleet", "url": "https://fleet.example.org"}

    twice.refused("POST /auth/grants", grant)
    with MockProvider() as provider:
        twice.refused("PATCH /auth/identity-provider", {"issuer": f"{provider.issuer}/", **client})
        twice.accepted("PATCH /auth/identity-provider", {"issuer": provider.issuer, **client})
    twice.accepted("POST /auth/grants", grant)
    changed = twice.accepted("POST /auth/grants", {**grant, "role": "operator"})
    twice.refused("POST /auth/people/sign-out", {"subject": "ann"})
    people.record(site.db, Person(issuer=provider.issuer, subject="ann", groups=("web",)))
    twice.accepted("POST /auth/people/sign-out", {"subject": "ann"})
    twice.accepted(f"DELETE /auth/grants/{changed['id']}")
    twice.accepted("DELETE /auth/identity-provider")


def on_administration(site: Outage, twice: Twice) -> None:
    shop = "/auth/namespaces/shop"
    limits = {"limit_cpus": 1, "limit_memory_mb": 512, "limit_disk_gb": 1, "expires_in_seconds": None}

    twice.accepted("POST /auth/namespaces", {"name": "shop"})
    twice.refused("POST /auth/namespaces", {"name": "shop"})
    twice.accepted(f"POST {shop}/keys", {"name": "ci"})
    twice.refused(f"POST {shop}/keys", {"name": "ci"})
    twice.refused(f"PATCH {shop}/quota", {"limit_resources": {"pool/bulk": 500}})
    twice.accepted(f"PATCH {shop}/quota", {"limit_cpus": 4})
    twice.accepted(f"PUT {shop}/quota", {"limit_cpus": 5})
    twice.accepted(f"DELETE {shop}/quota")
    twice.refused(f"POST {shop}/claims", {**limits, "limit_memory_mb": 2**21})
    twice.accepted(f"POST {shop}/claims", limits)
    twice.refused(f"POST {shop}/claims", limits)
    execute(site.db, "UPDATE namespace_claims SET expires_at = 1")
    claim = twice.accepted(f"POST {shop}/claims", limits)["uuid"]
    twice.accepted(f"PUT {shop}/claims/{claim}", {"limit_cpus": 2})
    twice.accepted(f"DELETE {shop}/claims/{claim}")
    twice.accepted(f"PATCH {shop}/ceilings", {"disk_iops": 500})
    twice.accepted("POST /networks", {"name": "prod", "node_network": "lan", "subnet": "192.0.2.0/24"})
    twice.refused("PATCH /networks/prod", {"namespaces": ["unknown"]})
    twice.accepted("PATCH /networks/prod", {"range": "192.0.2.50-192.0.2.60"})
    twice.accepted("DELETE /networks/prod")
    twice.refused("PATCH /snapshot-policy", {"keep": 3})
    twice.accepted("PATCH /snapshot-policy", {"every_seconds": 86400})
    namespaces.ensure(site.db, "weak")
    snapshot_policies.change(site.db, "weak", {"every_seconds": 86400}, by=FLEET)
    twice.accepted("PATCH /snapshot-policy", {"every_seconds": 3600})
    twice.accepted("POST /snapshot-exceptions/accept", {"namespace": "weak"})
    twice.accepted("POST /snapshot-exceptions/end", {"namespace": "weak"})
    twice.accepted("DELETE /snapshot-policy")
    twice.accepted("PUT /nodes/n1", {"label_changes": {"rack": "a"}})
    twice.refused("DELETE /images/unknown")
    twice.refused("POST /admin/backtests", {"history_seconds": 3600, "strategies": ["unknown"]})
    twice.accepted("PUT /admin/config/FENCE_MAX_PER_HOUR", {"value": "7"})
    twice.accepted("DELETE /admin/config/FENCE_MAX_PER_HOUR")
    twice.accepted(f"DELETE {shop}/keys/ci")
    twice.accepted(f"DELETE {shop}")


def on_nodes(site: Outage, twice: Twice) -> None:
    site.fill(4)
    twice.accepted("POST /nodes/n2/cordon")
    twice.accepted("POST /nodes/n2/uncordon")
    twice.planned("POST /nodes/n1/drain", {})
    twice.accepted("POST /nodes/n1/undrain")
    rebalance = twice.planned("POST /rebalance", {"min_gain": 0})["id"]
    twice.accepted(f"POST /tasks/{rebalance}/cancel")
    site.kill("n1")
    samples.mark_missing(site.db, 120)
    condition = twice.client.get("/attention").json()["conditions"][0]["id"]
    twice.accepted("POST /notifications/mute", {"condition": condition, "seconds": 60})
    twice.accepted("POST /nodes/n1/fence", {"check": True})
    execute(site.db, "DELETE FROM fencings")
    evacuation = twice.planned("POST /nodes/n1/evacuate", {"fenced": True, "rebuild": True})["id"]
    twice.accepted(f"POST /tasks/{evacuation}/cancel")
    site.revive()
    site.schedule("enabled", "n1")


def on_a_maintenance(site: Outage, twice: Twice) -> None:
    def set_state(node: str, state: str) -> None:
        execute(
            site.db, "UPDATE maintenance_nodes SET state = :state, wave = 1 WHERE node = :node", state=state, node=node
        )

    (awaited,) = site.fill(1)
    twice.planned("POST /maintenance", {"pause_after_wave": True})
    set_state("n3", "ready")

    assert twice.client.get("/nodes/n3").json()["maintenance"] == "ready"
    assert "is in maintenance" in twice.refused("POST /nodes/n3/uncordon")
    twice.refused("POST /maintenance/nodes/n2/done")
    twice.accepted("POST /maintenance/nodes/n3/done")
    site.db.unit(lambda conn: maintenance_guests.add(conn, awaited, "n3"))
    twice.accepted("POST /maintenance/nodes/n3/proceed")
    twice.accepted("POST /maintenance/nodes/n2/skip")
    set_state("n3", "finished")
    twice.accepted("POST /maintenance/resume")
    twice.accepted("POST /maintenance/cancel")


def test_create_has_the_refusals_that_no_explanation_knows(site: Outage, twice: Twice, monkeypatch) -> None:
    create = "POST /instances"
    (failed,) = site.fill(1)
    twice.accepted("PUT /admin/config/PENDING_INSTANCES_MAX", {"value": "1"})
    site.schedule("cordoned", "n1", "n2", "n3", "n4")
    site.schedule("enabled", "n1")
    site.limit("n1", 1)
    waiting = {**SMALL, "wait_for_capacity_seconds": 60}

    assert twice.accepted(create, waiting)["state"] == "pending"
    assert "PENDING_INSTANCES_MAX" in twice.refused(create, waiting)
    twice.refused(create, {**SMALL, "name": "i0"})
    site.schedule("enabled", "n2")
    execute(site.db, "UPDATE instances SET state = 'error' WHERE uuid = :uuid", uuid=failed)
    monkeypatch.setattr(namespace_limits, "ERRORS_MAX", 1)
    assert "in state error" in twice.refused(create, SMALL)


def test_image_has_the_refusals_of_its_file(site: Outage, twice: Twice) -> None:
    page = b"<html>Not found</html>"
    (site.folder / "page.html").write_bytes(page)

    twice.refused("POST /images", {"name": "new", "path": str(site.folder / "page.html")})
    assert "cannot be read" in twice.refused("POST /images", {"name": "new", "path": str(site.folder / "absent")})
    assert "was uploaded" in twice.refused("POST /images", {"name": "new", "sha256": "0" * 64})
    on_arm = {"name": "new", "sha256": "0" * 64, "arch": "arm64", "firmware": "bios"}
    assert "has no BIOS" in twice.refused("POST /images", on_arm)
    with serving({"disc.iso": boot_cdrom("disc"), "page.html": page}) as web:
        assert "404" in twice.refused("POST /images", {"name": "new", "url": f"{web.url}/absent"})
        twice.refused("POST /images", {"name": "new", "url": f"{web.url}/page.html"})
        disc = {"name": "new", "url": f"{web.url}/disc.iso"}
        assert "only a Linux kernel" in twice.refused("POST /images", {**disc, "initrd_url": f"{web.url}/page.html"})
        assert twice.accepted("POST /images", {**disc, "arch": "amd64", "firmware": "uefi"})["warnings"]


def test_image_with_a_wrong_digest_is_refused_or_called_unchecked(site: Outage, twice: Twice, monkeypatch) -> None:
    disc = boot_cdrom("disc")
    (site.folder / "disc.iso").write_bytes(disc)
    local = {"name": "new", "path": str(site.folder / "disc.iso"), "sha256": "0" * 64}
    client = client_for(site.context)

    assert "has the SHA-256" in client.post("/images?dry_run=true", json=local).json()["detail"]
    with serving({"disc.iso": disc}) as web:
        remote = {"name": "new", "url": f"{web.url}/disc.iso"}
        assert "has the SHA-256" in twice.refused("POST /images", {**remote, "sha256": "0" * 64})
        assert "has the SHA-512" in twice.refused("POST /images", {**remote, "sha512": "0" * 128})
        with monkeypatch.context() as patch:
            patch.setattr(digests, "DRY_RUN_SECONDS", 0)
            unread = client.post("/images?dry_run=true", json={**remote, "sha256": "0" * 64})
        assert "not compared yet" in unread.json()["warnings"][-1]
        twice.accepted("POST /images", {**remote, "sha256": digest(disc)})


def test_head_has_the_refusals_of_its_upload(site: Outage) -> None:
    client = client_for(site.context)
    disc = boot_cdrom("disc")

    def send(content: bytes, query: str = "?dry_run=true") -> Any:
        head = {"content": b64encode(content[:HEAD_BYTES]).decode(), "size_bytes": len(content)}
        return client.post(f"/images{query}", json={"name": "new", "head": head})

    assert "is a VMDK image" in send(b"KDMV" + bytes(2 * HEAD_BYTES)).json()["detail"]
    assert send(disc[: len(disc) // 2]).status_code == 400
    assert send(disc).json() == {"warnings": []}
    assert "only for a dry run" in send(disc, "").json()["detail"]


@pytest.mark.parametrize(
    ("key", "harmless", "harmful", "warning"),
    [
        ("INSTANCE_OVERHEAD_MB", "256", "999999", "no longer fits on 4 of the 4 nodes"),
        ("DISK_BUSY_MS_MAX", "900", "10", "no longer fits on 4 of the 4 nodes"),
        ("CPU_OVERCOMMIT_RATIO", "1", "0.001", "leaves no room on 4 nodes: the limit of n1 becomes 0 vCPUs"),
        ("RAM_OVERCOMMIT_RATIO", "0.9", "0.001", "leaves no room on 4 nodes"),
        ("DISK_OVERCOMMIT_RATIO", "0.5", "0.005", "n1 becomes 0 GiB of disk in pool bulk"),
    ],
)
def test_setting_that_leaves_no_room_is_a_warning(site: Outage, twice: Twice, key, harmless, harmful, warning) -> None:
    pools = {"bulk": asdict(PoolSample(total_gb=100, free_gb=100, foreign_gb=0))}
    site.publish(**{storage_pools.METRIC: pools}, disk_busy_ms_per_second=100)

    assert twice.accepted(f"PUT /admin/config/{key}", {"value": harmless})["warnings"] == []
    (found,) = twice.accepted(f"PUT /admin/config/{key}", {"value": harmful})["warnings"]

    assert warning in found


def test_snapshot_limit_below_the_present_use_is_a_warning(site: Outage, twice: Twice) -> None:
    stopped_guest(site).take()

    assert twice.accepted("PUT /admin/config/SNAPSHOT_GB_MAX", {"value": "100"})["warnings"] == []
    (warning,) = twice.accepted("PUT /admin/config/SNAPSHOT_GB_MAX", {"value": "0"})["warnings"]

    assert warning.endswith("refused: system")


def test_ratio_below_the_present_use_is_a_warning(site: Outage, twice: Twice) -> None:
    site.fill(2)
    path = "/admin/config/CPU_OVERCOMMIT_RATIO"

    twice.refused(f"PUT {path}", {"value": "many"})
    (warning,) = twice.accepted(f"PUT {path}", {"value": "0.03"})["warnings"]

    assert "below the present use of 1 node: n1 has committed 2 vCPUs" in warning
    assert twice.accepted(f"DELETE {path}")["warnings"] == []


def test_route_without_a_dry_run_refuses_the_parameter(twice: Twice) -> None:
    assert twice.client.delete("/nodes/n4?dry_run=true").status_code == 400
    assert twice.client.get("/nodes/n4").status_code == 200


def test_migration_to_a_named_node_warns_of_the_own_rule(site: Outage, twice: Twice) -> None:
    (web,) = site.fill(1, placement_rules=[NEVER_BESIDE_DB])
    site.carry_out(site.create("db", tags={"role": "db"}, placement={"node": "n2"}).operation_id)
    client = twice.client

    def warnings(**body: Any) -> list[str]:
        return list(client.post(f"/instances/{web}/migrate", json=body).raise_for_status().json().get("warnings", []))

    broken = ["the move breaks its own constraint: placement_rules[0] does not hold on node n2"]
    assert warnings(node="n3", dry_run=True) == []
    assert warnings(node="n2", dry_run=True) == broken
    assert warnings(node="n2") == broken


def test_rule_that_names_an_instance_is_a_warning(site: Outage, twice: Twice) -> None:
    web, other = site.fill(2)
    body = {"placement_rules": [{**NEVER_BESIDE_DB, "tags": {"i1": ""}}], "dry_run": True}

    (warning,) = twice.client.patch(f"/instances/{web}", json=body).json()["warnings"]
    delete_instance(site.context, other, None, by=FLEET)
    site.work()

    assert warning.startswith("i1 is the name of an instance, but a constraint matches only tags")
    assert twice.client.patch(f"/instances/{web}", json=body).json()["warnings"] == []


def test_only_a_rule_with_an_unused_tag_looks_for_names(site: Outage, twice: Twice, monkeypatch) -> None:
    looked_up = []
    monkeypatch.setattr(
        misspellings, "instance_names", Mock(holder=lambda _db, _namespace, name: looked_up.append(name))
    )
    site.fill(1, tags={"role": "db"})

    for tags in (None, {"role": "db"}, {"role": "unused"}, {"unused": ""}):
        rules = [{**NEVER_BESIDE_DB, "tags": tags}] if tags else []
        twice.client.post("/instances", json={**SMALL, "placement_rules": rules}).raise_for_status()

    assert looked_up == ["unused"]


def test_drain_gives_only_the_reasons_of_its_destinations(site: Outage, twice: Twice) -> None:
    site.fill(1)
    site.schedule("cordoned", "n2")
    site.kill("n3")

    plan = twice.client.post("/nodes/n1/drain", json={"destinations": ["n2"], "dry_run": True}).json()

    assert plan["moves"][0]["why"].startswith("no destination fits: an operator cordoned the node (1 node); the")

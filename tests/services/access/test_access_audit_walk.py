"""Each route leaves an entry with its author in the audit log, unless `audit_walk.toml` says why it needs none."""

import base64
import hashlib
import tomllib
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any
from unittest.mock import Mock, patch

import pytest
from starlette.routing import BaseRoute

from fleet import bootstrap
from fleet.ledger.nodes import node_registry, samples
from fleet.ledger.records.access import namespaces
from fleet.ledger.records.control_plane import reconcilers
from fleet.ledger.records.snapshots import snapshot_policies
from fleet.ledger.records.task_state import maintenance_guests
from fleet.model.access.actor import FLEET
from fleet.model.console.screen_limits import PNG_END, PNG_SIGNATURE
from fleet.model.domains.domain import DomainState
from fleet.model.storage import storage_pools
from fleet.model.storage.storage_pools import PoolSample
from fleet.services.access.caller import Caller
from fleet.services.base.context import Context
from fleet.storage.formats.empty_qcow2 import write_empty_qcow2
from tests.support.api.api_client import client_for
from tests.support.api.routes import all_routes, names_of
from tests.support.guests.cdroms import boot_cdrom, boot_disk
from tests.support.guests.serial_ports import EchoDriver, serving_consoles
from tests.support.ledger.fleet_setup import execute
from tests.support.rigs import sites
from tests.support.rigs.disk_snapshots import store_of
from tests.support.rigs.domains import foreign, put
from tests.support.rigs.operation_steps import carry_on
from tests.support.rigs.sites import Outage
from tests.support.services.mock_provider import MockProvider

pytestmark = pytest.mark.system
site = sites.site_on_emptied_ledger

LISTED = tomllib.loads(Path(__file__).with_name("audit_walk.toml").read_text())["without_entry"]
WITHOUT_ENTRY = {route for group in LISTED for route in group["routes"]}
SMALL = {"cpus": 1, "memory_mb": 512, "disk_gb": 1}
LIMITS = {"limit_cpus": 1, "limit_memory_mb": 512, "limit_disk_gb": 1, "expires_in_seconds": 3600}


class Walk:
    """Each request has a key of its own, so that no earlier entry can pass for its entry."""

    def __init__(self, site: Outage) -> None:
        self.site = site
        self.caller = Caller(namespace="system", key="reader")
        self.client = client_for(site.context, lambda: self.caller)
        self.proven: set[str] = set()
        self._count = 0
        self._routes = all_routes()
        namespaces.ensure(site.db, "system")

    def __call__(self, request: str, body: Any = None, *, by: str = "", **options: Any) -> Any:
        """Return the answer. `by` is the author, if that is not the key of the request."""
        method, path = request.split()
        with self.expecting_entry(request, by):
            answer = self.client.request(method, path, json=body, **options)
            assert answer.is_success, (request, answer.text)
        return answer.json() if answer.content and "json" in answer.headers["content-type"] else None

    @contextmanager
    def expecting_entry(self, request: str, by: str = "") -> Iterator[None]:
        self._count += 1
        self.caller = Caller(namespace="system", key=f"key-{self._count}")
        author = by or self.caller.by
        earlier = self.entries_of(author)
        yield
        new = [entry for entry in self.entries_of(author) if entry not in earlier]
        assert new, f"{request} has left no entry"
        assert [entry["message"] for entry in new if entry["sentence"] == entry["message"]] == [], "add a sentence"
        self.proven.add(self._name_of(request))

    @contextmanager
    def on(self, context: Context) -> Iterator[None]:
        usual = self.client
        self.client = client_for(context, lambda: self.caller)
        yield
        self.client = usual

    def entries_of(self, author: str) -> list[dict[str, Any]]:
        return list(self.client.get("/admin/events", params={"by": author, "sign_ins": True}).json()["items"])

    def finished(self, request: str, body: Any = None) -> Any:
        """The report of the worker names the author too."""
        answer = self(request, body)
        operation = self.client.get(f"/operations/{answer['operation_id']}").json()
        assert operation["requested_by"] == self.caller.by
        requested = self.entries_of(self.caller.by)
        carry_on(self.site, operation["uuid"])
        self.site.work()
        assert len(self.entries_of(self.caller.by)) > len(requested), f"the end of {request} has no author"
        return answer

    def _name_of(self, request: str) -> str:
        method, path = request.split()

        def matches(route: BaseRoute) -> bool:
            return bool(route.path_regex.match(path.partition("?")[0])) and f"{method} {route.path}" in names_of(route)

        return f"{method} {next(filter(matches, self._routes)).path}"


def test_each_route_leaves_an_entry_or_is_listed_with_a_reason(site: Outage) -> None:
    walk = Walk(site)
    on_guests = (on_an_instance, on_consoles, on_snapshots, on_imports, on_disks_and_images, on_shaken_fist)
    for part in (
        *on_guests,
        on_access,
        on_people,
        on_administration,
        on_nodes,
        on_hardware,
        on_a_maintenance,
        on_a_backtest,
    ):
        part(site, walk)

    served = {name for route in all_routes() for name in names_of(route)}
    assert served - walk.proven - WITHOUT_ENTRY == set(), "add a request to the walk, or a line to audit_walk.toml"
    assert WITHOUT_ENTRY - (served - walk.proven) == set(), "remove these from audit_walk.toml"


def bearer(login: dict[str, Any]) -> dict[str, str]:
    return {"Authorization": f"Bearer {login['token']}"}


def on_an_instance(site: Outage, walk: Walk) -> None:
    uuid = walk.finished("POST /instances", SMALL)["uuid"]
    path = f"/instances/{uuid}"
    assert walk.client.get(path).json()["created_by"] == walk.caller.by
    for verb, body in (("resize", {"disk_gb": 3}), ("fork", {"name": "copy"}), ("reboot", {}), ("stop", {})):
        walk.finished(f"POST {path}/{verb}", body)
    start = walk(f"POST {path}/start")["operation_id"]
    walk(f"POST /operations/{start}/cancel")
    execute(site.db, "UPDATE operations SET state = 'failed' WHERE uuid = :uuid", uuid=start)
    walk(f"POST /operations/{start}/retry")
    site.work()
    walk(f"PATCH {path}", {"notes": "new"})
    walk.finished(f"POST {path}/migrate", {})
    migration = walk(f"POST {path}/migrate", {})["operation_id"]
    walk(f"POST /operations/{migration}/finish")
    carry_on(site, migration)
    site.work()
    walk.finished(f"DELETE {path}")
    walk("POST /instances/batch", {"instance": {"name": "member", **SMALL}, "count": 2})
    site.work()
    old = put(site, "n2", replace(foreign("old"), state=DomainState.SHUT_OFF))
    walk("POST /nodes/n2/adopt", {"domain": old.name})
    with patch.object(type(site.driver("n2")), "stored_definition", return_value="<domain/>"):  # it has no libvirt
        walk(f"GET /instances/{old.uuid}/definition")
    walk.finished(f"POST /instances/{old.uuid}/takeover", {"instance": {"name": "old", **SMALL}, "last_start": 0})


class Screens(EchoDriver):
    def screenshot(self, uuid: str, head: int) -> bytes:
        return PNG_SIGNATURE + PNG_END

    def open_keyboard(self, uuid: str) -> Mock:
        return Mock()


def on_consoles(site: Outage, walk: Walk) -> None:
    (uuid,) = site.fill(1)
    path = f"/instances/{uuid}"
    node = node_registry.get(site.db, walk.client.get(path).json()["node"])
    execute(site.db, """UPDATE nodes SET worker = '{{"version": "libvirt 9.0"}}' WHERE name = :name""", name=node.name)
    through_redis = bootstrap.build(site.context.settings, {})

    with (
        closing(through_redis.database),
        serving_consoles(site.redis_url, node.node_id, Screens()),
        walk.on(through_redis),
    ):
        walk(f"GET {path}/console")
        walk(f"GET /sf{path}/consoledata")
        # These check their token again while they last.
        key = walk("POST /auth/namespaces/system/keys", {"name": "viewing"})["key"]
        headers = bearer(walk("POST /auth", {"namespace": "system", "key": key}, by="system/viewing"))
        walk(f"GET {path}/screenshot", by="system/viewing", headers=headers)
        walk(f"POST {path}/keys", {"keys": ["enter"]}, by="system/viewing", headers=headers)
        for url in (f"{path}/console", f"{path}/screen"):
            with (
                walk.expecting_entry(f"WS {url}", "system/viewing"),
                walk.client.websocket_connect(url, headers=headers),
            ):
                pass

    execute(site.db, "UPDATE nodes SET worker = NULL WHERE name = :name", name=node.name)


def on_snapshots(site: Outage, walk: Walk) -> None:
    uuid = walk.finished("POST /instances", {**SMALL, "name": "saved", "stopped": True})["uuid"]
    walk.finished(f"POST /instances/{uuid}/snapshots", {"name": "first"})
    walk.finished(f"POST /instances/{uuid}/restore", {"snapshot": "first"})
    walk("GET /snapshots/first/disk")
    (file,) = walk("GET /snapshots/first/files")["chain"]
    walk(f"GET /snapshots/first/files/{file['id']}?offset=8&count=8")
    walk("POST /snapshots/first/verify")
    walk.finished(f"DELETE /instances/{uuid}")
    walk.finished("POST /instances/recreate", {"snapshot": "first"})
    walk("DELETE /snapshots/first")
    stray = store_of(site).folder / site.context.new_uuid()
    stray.mkdir()
    (stray / "disk.qcow2").write_bytes(b"x")
    leftovers = walk.client.get("/storage/leftovers").json()["items"]
    walk(f"DELETE /storage/leftovers/{next(one['id'] for one in leftovers if one['path'] == str(stray))}")


def on_imports(site: Outage, walk: Walk) -> None:
    def described(content: bytes) -> dict[str, Any]:
        return {"size_bytes": len(content), "sha256": hashlib.sha256(content).hexdigest()}

    write_empty_qcow2(site.folder / "imported", 2**30)
    disk = (site.folder / "imported").read_bytes()
    root = {"size_gb": 1, **described(disk)}
    uuid = walk("POST /snapshot-imports", {"name": "moved", "root": root})["uuid"]
    walk(f"PUT /snapshot-imports/{uuid}/disks/root", content=disk)
    walk(f"POST /snapshot-imports/{uuid}/complete")
    walk("GET /snapshots/moved/disk")
    variables = b"variables"
    body = {"name": "uefi", "firmware": "uefi", "root": root, "variables": described(variables)}
    walk(f"PUT /snapshot-imports/{walk('POST /snapshot-imports', body)['uuid']}/variables", content=variables)


def on_disks_and_images(site: Outage, walk: Walk) -> None:
    uuid = walk.finished("POST /instances", SMALL)["uuid"]
    path = f"/instances/{uuid}"
    for name, content in (("disc", boot_cdrom("disc")), ("disk", boot_disk("disk"))):
        sha256 = hashlib.sha256(content).hexdigest()
        walk(f"PUT /images/files/{sha256}", content=content)
        walk("POST /images", {"name": name, "sha256": sha256, "arch": "amd64"})
    site.publish(**{storage_pools.METRIC: {"bulk": asdict(PoolSample(total_gb=100, free_gb=100, foreign_gb=0))}})

    walk.finished(f"POST {path}/disks", {"name": "data", "size_gb": 1})
    walk.finished(f"PATCH {path}/disks/data", {"size_gb": 2})
    walk.finished(f"DELETE {path}/disks/data")
    walk.finished(f"PUT {path}/cdroms/1", {"image": "disc"})
    walk.finished(f"DELETE {path}/cdroms/1")
    walk("DELETE /images/disc")
    move = walk(f"POST {path}/disks/root/move", {"pool": "bulk"})["operation_id"]
    walk(f"POST /operations/{move}/cancel")
    site.stop(uuid)
    site.work()
    rescue = walk(f"POST {path}/rescue", {"image": "disk"})["operation_id"]
    walk(f"POST /operations/{rescue}/cancel")
    site.work()


def on_shaken_fist(site: Outage, walk: Walk) -> None:
    lab = "/sf/auth/namespaces/lab"
    user_data = base64.b64encode(b"#!/bin/sh\n").decode()
    body = {"namespace": "lab", "cpus": 1, "memory": 512, "disk": [{"size": 1}], "user_data": user_data}

    walk("POST /sf/auth/namespaces", {"namespace": "lab"})
    walk(f"POST {lab}/keys", {"key_name": "ann", "key": "a secret that Ann chose"})
    walk("POST /sf/auth", {"namespace": "lab", "key": "a secret that Ann chose"}, by="lab/ann")
    walk(f"PUT {lab}/keys", {"key_name": "ann", "key": "another secret of hers"})
    walk(f"DELETE {lab}/keys/ann")
    claim = walk(f"POST {lab}/claims", LIMITS)["uuid"]
    walk(f"PUT {lab}/claims/{claim}", {"limit_cpus": 2})
    walk(f"DELETE {lab}/claims/{claim}")
    path = f"/sf/instances/{walk('POST /sf/instances', {**body, 'name': 'one'})['uuid']}"
    walk("POST /sf/instances", {**body, "name": "two"})
    site.work()
    assert walk(f"GET {path}")["user_data"] == user_data
    walk("GET /sf/instances")
    walk(f"PUT {path}/metadata/owner", {"value": "ann"})
    walk(f"DELETE {path}/metadata/owner")
    with walk.on(replace(site.context, wake=lambda _wake_up: site.work())):  # these answer when the work is done
        for verb in ("rebootsoft", "reboothard", "poweroff", "poweron"):
            walk(f"POST {path}/{verb}")
    walk(f"DELETE {path}")
    walk("DELETE /sf/instances", {"confirm": True, "namespace": "lab"})
    site.work()
    walk(f"DELETE {lab}")


def on_access(site: Outage, walk: Walk) -> None:
    shop = "/auth/namespaces/shop"

    walk("POST /auth/namespaces", {"name": "shop"})
    key = walk(f"POST {shop}/keys", {"name": "ci"})["key"]
    login = walk("POST /auth", {"namespace": "shop", "key": key}, by="shop/ci")
    walk("POST /auth/logout", by="shop/ci", headers=bearer(login))
    walk(f"POST {shop}/keys/ci/rotate", {})
    walk(f"PATCH {shop}/quota", {"limit_cpus": 4})
    walk(f"PUT {shop}/quota", {"limit_cpus": 5})
    walk(f"DELETE {shop}/quota")
    claim = walk(f"POST {shop}/claims", LIMITS)["uuid"]
    walk(f"PUT {shop}/claims/{claim}", {"limit_cpus": 2})
    walk(f"DELETE {shop}/claims/{claim}")
    walk(f"PATCH {shop}/ceilings", {"disk_iops": 500})
    walk(f"DELETE {shop}/keys/ci")
    walk(f"DELETE {shop}")


def on_people(site: Outage, walk: Walk) -> None:
    with MockProvider() as provider:
        walk("PATCH /auth/identity-provider", asdict(provider.settings()))
        grant = walk("POST /auth/grants", {"namespace": "system", "subject": "ann", "role": "viewer"})
        provider.accounts["ann"] = {}
        begun = walk.client.post("/auth/sign-in/begin", json={}).json()
        redirect = provider.authorize(begun["authorization_url"], "ann")
        walk("POST /auth/sign-in/finish", {"flow": begun["flow"], **redirect}, by="system/person:ann")
    walk("POST /auth/people/sign-out", {"subject": "ann"})
    walk(f"DELETE /auth/grants/{grant['id']}")
    walk("DELETE /auth/identity-provider")


def on_administration(site: Outage, walk: Walk) -> None:
    walk("POST /networks", {"name": "prod", "node_network": "lan", "subnet": "192.0.2.0/24"})
    walk("PATCH /networks/prod", {"range": "192.0.2.50-192.0.2.60"})
    walk("DELETE /networks/prod")
    walk("PATCH /snapshot-policy", {"every_seconds": 86400})
    namespaces.ensure(site.db, "weak")
    snapshot_policies.change(site.db, "weak", {"every_seconds": 86400}, by=FLEET)
    walk("PATCH /snapshot-policy", {"every_seconds": 3600})
    walk("POST /snapshot-exceptions/accept", {"namespace": "weak"})
    walk("POST /snapshot-exceptions/end", {"namespace": "weak"})
    walk("DELETE /snapshot-policy")
    walk("PUT /admin/config/FENCE_MAX_PER_HOUR", {"value": "7"})
    walk("DELETE /admin/config/FENCE_MAX_PER_HOUR")
    reconcilers.announce(site.db, "control")
    walk("POST /notifications/tests")
    failed_spawn = """INSERT INTO node_spawns (arch, pool, id, state, request, requested_at, deadline_at)
        VALUES ('amd64', 'default', 'id', 'failed', '{{}}', 0, 0)"""
    execute(site.db, failed_spawn)
    walk("DELETE /admin/spawns/failed")


def on_nodes(site: Outage, walk: Walk) -> None:
    walk("PUT /nodes/n1", {"label_changes": {"rack": "a"}})
    walk("POST /nodes/n2/cordon")
    walk("POST /nodes/n2/uncordon")
    walk("POST /nodes/n1/drain", {})
    walk("POST /nodes/n1/undrain")
    site.schedule("cordoned", "n2", "n3", "n4")
    for _ in range(6):
        walk.finished("POST /instances", SMALL)
    site.schedule("enabled", "n2", "n3", "n4")
    walk(f"POST /tasks/{walk('POST /rebalance', {'min_gain': 0})['id']}/cancel")
    site.kill("n1")
    samples.mark_missing(site.db, 120)
    condition = walk.client.get("/attention").json()["conditions"][0]["id"]
    walk("POST /notifications/mute", {"condition": condition, "seconds": 60})
    walk("POST /nodes/n1/fence", {"check": True})
    execute(site.db, "DELETE FROM fencings")
    evacuation = walk("POST /nodes/n1/evacuate", {"fenced": True, "rebuild": True})["id"]
    walk(f"POST /tasks/{evacuation}/cancel")
    site.revive()
    site.schedule("enabled", "n1")


def on_hardware(site: Outage, walk: Walk) -> None:
    walk("POST /nodes", {"name": "spare", "backend": "simulated"})
    walk("PUT /nodes/spare/metrics", {"metrics": {"cpu_threads": 4}})
    walk("PUT /nodes/spare/gpus", {"gpus": [{"uuid": "GPU-a", "model": "T4"}]})
    execute(site.db, "UPDATE node_gpus SET kept_for = 'shop'")
    walk("POST /nodes/spare/devices/release", {"addresses": ["GPU-a"]})
    walk("POST /nodes/spare/token", {})
    walk("DELETE /nodes/spare/token")
    walk("DELETE /nodes/spare")
    blocked = """INSERT INTO node_blocks (name, pools, addresses, state, entries, reason)
        VALUES ('spare', '[]', '[]', 'blocked', '[]', '')"""
    execute(site.db, blocked)
    walk("POST /blocks/spare/lift", {"fenced": True})


def on_a_maintenance(site: Outage, walk: Walk) -> None:
    def set_state(node: str, state: str) -> None:
        change = "UPDATE maintenance_nodes SET state = :state, wave = 1 WHERE node = :node"
        execute(site.db, change, state=state, node=node)

    awaited = walk.finished("POST /instances", SMALL)["uuid"]
    walk("POST /maintenance", {"pause_after_wave": True, "stop_unmovable": True})
    set_state("n3", "ready")
    walk("POST /maintenance/nodes/n3/done")
    site.db.unit(lambda conn: maintenance_guests.add(conn, awaited, "n3"))
    walk("POST /maintenance/nodes/n3/proceed")
    walk("POST /maintenance/nodes/n2/skip")
    set_state("n3", "finished")
    walk("POST /maintenance/resume")
    walk("POST /maintenance/cancel")


def on_a_backtest(site: Outage, walk: Walk) -> None:
    """Its process needs far longer to start than the cancel to arrive."""
    backtest = walk("POST /admin/backtests", {"history_seconds": 3600})
    walk(f"POST /admin/backtests/{backtest['id']}/cancel")

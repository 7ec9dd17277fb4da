"""Guests with and without the tag `role=web`, and a history that ties them together.

All that is hidden from that tag has `MARK` in its name, and its ids and addresses are in `TaggedSite.traces`.
"""

import json
from dataclasses import dataclass, field
from typing import Any

from starlette.testclient import TestClient

from fleet.ledger.nodes import samples
from fleet.model.nodes.sample import SampleIn
from fleet.names import SYSTEM
from fleet.services.monitoring import guest_troubles, node_troubles, overview, rule_check
from tests.support.ledger.fleet_setup import execute, rows
from tests.support.rigs.rig import METRICS
from tests.support.rigs.sites import Outage
from tests.support.storage.iso_files import add_iso

TAG = "role=web"
WEB = {"role": "web"}
MARK = "secret"
HIDDEN_ADDRESS = "203.0.113.77"
SNAPSHOT_NAME = f"{MARK}-copy"
USED_KEY = f"{MARK}-request"
ISO = "drivers"
ON_N1 = {"placement": {"node": "n1"}}
FAILS = {"probability": 1.0, "fault": "refused", "transient": False}


@dataclass
class TaggedSite:
    rig: Outage
    admin: TestClient
    namespace: str
    shown: dict[str, str] = field(default_factory=dict)  # uuids by name
    hidden: dict[str, str] = field(default_factory=dict)

    def call(self, method: str, path: str, body: Any = None, **headers: str) -> Any:
        """Call as the admin, and let the nodes finish the work."""
        response = self.admin.request(method, path, json=body, headers=headers)
        assert response.is_success, response.text
        self.rig.work()
        return response.json() if response.content else None

    def add(self, name: str, tags: dict[str, str], **fields: Any) -> str:
        body = {"name": name, "namespace": self.namespace, "cpus": 1, "memory_mb": 64, "disk_gb": 1, "tags": tags}
        return self.note(name, self.call("POST", "/instances", body | ON_N1 | fields)["uuid"])

    def note(self, name: str, uuid: str) -> str:
        (self.hidden if MARK in name else self.shown)[name] = uuid
        return uuid

    def act(self, uuid: str, action: str, **body: Any) -> Any:
        return self.call("POST", f"/instances/{uuid}/{action}", body)

    def update(self, uuid: str, **body: Any) -> None:
        self.call("PATCH", f"/instances/{uuid}", body)

    def ids_in(self, table: str, instances: dict[str, str]) -> list[str]:
        found = rows(self.rig.db, f"SELECT uuid, instance_uuid FROM {table} ORDER BY created_at")
        return [row["uuid"] for row in found if row["instance_uuid"] in instances.values()]

    def traces(self) -> list[str]:
        ids = [*self.ids_in("operations", self.hidden), *self.ids_in("disk_snapshots", self.hidden)]
        return [MARK, HIDDEN_ADDRESS, *(uuid[:8] for uuid in (*self.hidden.values(), *ids))]

    def store_summaries(self) -> None:
        for store in (overview.store_sums, node_troubles.store, guest_troubles.store):
            store(self.rig.db, self.rig.lease)
        rule_check.store_count(self.rig.db, self.rig.lease, self.rig.context.configuration())

    def erase_hidden(self) -> None:
        """Leave the ledger as if the hidden guests had never existed, except in the records of the others."""
        columns = {"instances": "uuid", "events": "object_id"}
        of_instance = ("instance_tags", "operations", "disk_snapshots", "charges", "decisions", "snapshot_schedules")
        for table, column in (columns | dict.fromkeys(of_instance, "instance_uuid")).items():
            for uuid in self.hidden.values():
                execute(self.rig.db, f"DELETE FROM {table} WHERE {column} = '{uuid}'")
        self.store_summaries()


def build(rig: Outage, admin: TestClient, namespace: str) -> TaggedSite:
    site = TaggedSite(rig, admin, namespace)
    for name in ("shop", "other"):
        site.call("POST", "/auth/namespaces", {"name": name})
    add_iso(rig.db, ISO)
    _add_relatives(site)
    _add_pasts(site)
    _add_troubles(site)
    site.store_summaries()
    return site


def _add_relatives(site: TaggedSite) -> None:
    """Neighbours, forks and copies, in both directions."""
    web = site.add("web-1", WEB, affinity={"require_without_tag": ["loud"]})
    database = site.add(f"{MARK}-db", {"role": "db"}, affinity={"require_without_tag": ["noisy"]})
    site.add(f"{MARK}-loud", {"loud": "", "role": "webs", "team": MARK})
    site.add(f"{MARK}-foreign", WEB, namespace="other")
    site.add(f"web-1-{MARK}", {})  # resembles a name, and is found by its search
    site.add("web-noisy", WEB | {"noisy": ""})
    site.act(web, "snapshots", name="own-copy")
    site.call("POST", f"/instances/{database}/snapshots", {"name": SNAPSHOT_NAME}, **{"Idempotency-Key": USED_KEY})
    site.add("web-copied", WEB, snapshot=SNAPSHOT_NAME)
    restored = site.add("web-restored", WEB)
    site.act(restored, "stop")
    site.act(restored, "restore", snapshot=SNAPSHOT_NAME)
    site.update(site.note("web-forked", site.act(database, "fork", name="web-forked")["uuid"]), tags=WEB)
    site.update(site.note(f"{MARK}-fork", site.act(web, "fork", name=f"{MARK}-fork")["uuid"]), tags={"role": None})
    execute(
        site.rig.db,
        "UPDATE instances SET guest = :guest WHERE uuid = :uuid",
        guest=json.dumps({"addresses": [HIDDEN_ADDRESS]}),
        uuid=database,
    )


def _add_pasts(site: TaggedSite) -> None:
    """Guests that are deleted or recreated, or have lost the tag."""
    for name, tags in (("web-gone", WEB), (f"{MARK}-gone", {})):
        uuid = site.add(name, tags)
        site.act(uuid, "snapshots", name=f"{name}-last")
        site.call("DELETE", f"/instances/{uuid}")
        successor = f"{MARK}-successor" if tags else "web-successor"
        body = {"snapshot": f"{name}-last", "namespace": site.namespace, "name": successor}
        recreated = site.call("POST", "/instances/recreate", body)
        site.update(site.note(successor, recreated["uuid"]), tags={"role": None} if tags else WEB)
    for number in range(4):
        site.act(site.hidden[f"{MARK}-foreign"], "snapshots", name=f"{MARK}-{number}")
    former = site.add(f"{MARK}-former", WEB)
    site.act(former, "snapshots", name=f"{MARK}-of-former")
    site.update(former, tags={"role": None})


def _add_troubles(site: TaggedSite) -> None:
    db = site.rig.db
    for prefix, tags in (("web", WEB), (MARK, {})):
        failing = site.add(f"{prefix}-failing", tags, placement={"node": "n2"}, snapshot_every_seconds=3600)
        site.act(failing, "stop")
        site.rig.set_faults("n2", {"failures": {"start": FAILS}})
        site.act(failing, "start")
        site.rig.set_faults("n2", {})
        site.add(f"{prefix}-stranded", tags, placement={"node": "n4"})
    for number in range(4):  # they are newer than the halted guest with the tag, and crowd it out of the summary
        halted = site.add(f"{MARK}-halted-{number}", {})
        execute(db, "UPDATE instances SET panicked = 1 WHERE uuid = :uuid", uuid=halted)
    site.rig.limit("n1", 1)
    site.add("web-waiting", WEB, wait_for_capacity_seconds=3600)
    execute(db, "UPDATE snapshot_schedules SET due_at = 1")
    if site.namespace != SYSTEM:
        site.call("PUT", f"/auth/namespaces/{site.namespace}/quota", {"limit_cpus": 1})
    loads = {uuid: [rank / 100, rank / 100, 60] for rank, uuid in enumerate((site.shown | site.hidden).values(), 1)}
    for node in ("n1", "n2", "n3"):
        samples.publish(db, [SampleIn(node, METRICS)], site.rig.context.configuration(), guest_loads={node: loads})
    execute(db, "UPDATE nodes SET state = 'missing' WHERE name = 'n4'")

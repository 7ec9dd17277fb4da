"""Carries remedies out through the API, word for word, each on its own copy of a ledger.

As a program, it answers one line of JSON for each that it reads. An earlier release so gets the same refusals.
"""

import copy
import json
import random
import re
import sqlite3
import sys
import uuid
from contextlib import closing, contextmanager
from dataclasses import asdict, replace
from typing import NamedTuple
from unittest.mock import patch

from fleet import bootstrap
from fleet.api.batcher import Batcher
from fleet.ledger.capacity import charges
from fleet.ledger.db.database import Database
from fleet.ledger.nodes import samples
from fleet.model.hardware.hardware import HardwareOffer
from fleet.model.nodes.sample import HUGE_PAGES_MB, SampleIn
from fleet.model.storage.storage_pools import PoolSample
from fleet.services.access.authentication import Caller
from tests.support.api.api_client import client_for
from tests.support.ledger import fleet_setup
from tests.support.placement.cell_offers import DEVICE, cell
from tests.support.services import placement_setup

TENANTS = ("red", "green", "blue")
WAITS_OR_REPAIRS = {"wait", "retry", "repair", "publish", "mount", "check"}


class Request(NamedTuple):
    kind: str  # create, resize, migrate or disk
    namespace: str
    method: str
    path: str
    body: dict


class Trial(NamedTuple):
    advice: str
    changes: list[str]
    failure: str | None


class Rejected(Exception):
    pass


class Site:
    """The API on an SQLite ledger, without workers."""

    def __init__(self, db, copier):
        self.db = db
        self.copier = copier  # a further connection to the ledger
        self.rows = {}
        self.namespace = "system"
        self.draw = random.Random(0)
        self.ctx = placement_setup.process(db)
        self.client = client_for(self.ctx, lambda: Caller(namespace=self.namespace, key="test"))
        self.restart()

    def restart(self):
        """Forget all that is cached, and the time that was spent on remedies."""
        self.ctx = replace(
            bootstrap.with_parts(self.ctx.settings, self.db, self.ctx.wake, {}),
            seed=lambda: self.draw.getrandbits(62),
            new_uuid=lambda: str(uuid.UUID(int=self.draw.getrandbits(128), version=4)),
            ask=lambda _node, _question: {"domains": []},
        )
        self.client.app.state.context = self.ctx
        self.client.app.state.batcher = Batcher(self.ctx)

    def save(self, path):
        with closing(sqlite3.connect(path)) as backup:
            self.copier.backup(backup)

    def load(self, path):
        """Take over the rows of another ledger, and keep them for `restore`."""
        self.rows = {}
        with closing(sqlite3.connect(path)) as backup:
            for (table,) in backup.execute("SELECT name FROM sqlite_master WHERE type = 'table'").fetchall():
                columns = ", ".join(f'"{column[1]}"' for column in backup.execute(f"PRAGMA table_info({table})"))
                self.rows[table, columns] = backup.execute(f"SELECT {columns} FROM {table}").fetchall()
        self.restore()

    def restore(self):
        """Copy rows. After a copy of the file, SQLite would parse the schema and every statement again."""
        with self.copier:
            for (table, columns), rows in self.rows.items():
                self.copier.execute(f"DELETE FROM {table}")
                if rows:
                    marks = ", ".join("?" * len(rows[0]))
                    self.copier.executemany(f"INSERT INTO {table} ({columns}) VALUES ({marks})", rows)
        self.restart()

    def send(self, request):
        self.namespace = request.namespace
        return self.client.request(request.method, request.path, json=request.body)

    def admin(self, method, path, body=None):
        return accepted(self.send(Request("", "system", method, path, body)))

    def add_node(self, name, declared, *, cpus, memory_mb, disk_gb, pools, cells=(), **figures):
        """`memory_mb` is outside huge pages. `pools` has a size and a storage for each."""
        self.admin("POST", "/nodes", {"name": name, "backend": "simulated", **declared})
        pages_mb = sum(pool.size_mb * pool.pages for offered in cells for pool in offered.pools)
        figures["storage_pools"] = {
            pool: asdict(PoolSample(storage=storage, total_gb=size_gb, free_gb=size_gb, foreign_gb=0))
            for pool, (size_gb, storage) in pools.items()
        }
        figures[HUGE_PAGES_MB] = pages_mb
        metrics = fleet_setup.figures(cpus=cpus, memory_mb=memory_mb + pages_mb, disk_gb=disk_gb, **figures)
        hardware = HardwareOffer(cells=tuple(cells)) if cells else None
        samples.publish(self.db, [SampleIn(name, metrics, hardware=hardware)], self.ctx.configuration())


@contextmanager
def serving(path):
    """No answer waits for a worker."""
    with (
        closing(Database(f"sqlite:///{path}")) as db,
        closing(sqlite3.connect(path, cached_statements=500)) as copier,
        patch("fleet.services.operations.changes.resize_requests.NODE_WAIT_SECONDS", 0),
        patch("fleet.api.routers.data_disks.PORT_WAIT_SECONDS", 0),
    ):
        site = Site(db, copier)
        with site.client:
            yield site


def accepted(response):
    if not response.is_success:
        raise Rejected(f"{response.request.url.path}: {response.json()['detail']}")
    return response.json() if response.content else None


def try_remedies(site, request, *, until_one_works=False):
    """Return a trial of each remedy that somebody can act on; None unless placement refuses the request."""
    site.restore()
    response = site.send(request)
    assert response.status_code != 500, request
    refusal = response.json()
    if "transient" not in refusal or refusal["code"] == "invalid_request":
        return None
    migrations = [
        {"advice": f"Migrate it to {node} first.", "change": [{"action": "migrate", "node": node}]}
        for node in refusal.get("nodes_with_room", ())
    ]
    trials = []
    for remedy in (*refusal.get("remedies", ()), *migrations):
        changes = [change.get("action") or change["field"] for change in remedy["change"]]
        if WAITS_OR_REPAIRS.intersection(changes):
            continue
        if trials:
            site.restore()
        failure = None
        try:
            changed = carry_out(site, request, remedy)
            if changed.kind == "resize":
                require_new_size(site, changed)
            accepted(site.send(changed))
        except Rejected as rejection:
            failure = str(rejection)
        trials.append(Trial(remedy["advice"], changes, failure))
        if until_one_works and failure is None:
            break
    return trials


def require_new_size(site, resize):
    instance = site.admin("GET", resize.path.removesuffix("/resize"))
    wanted = dict(resize.body)
    resources = instance["custom_resources"] | wanted.get("custom_resources", {})
    wanted["custom_resources"] = {name: amount for name, amount in resources.items() if amount}
    if all(instance[name] == value for name, value in wanted.items()):
        raise Rejected("the instance has that size already")


def carry_out(site, request, remedy):
    """Change the fleet, and return the changed request."""
    request = copy.deepcopy(request)
    for position, change in enumerate(remedy["change"]):
        node = change.get("node")
        match change.get("action"):
            case None:
                edit_body(request, change)
            case "name-destination":
                request = request._replace(namespace="system", body={"node": node})
            case "unpin":
                path = request.path.removesuffix("/resize")
                accepted(site.send(request._replace(method="PATCH", path=path, body={"placement": {"node": None}})))
            case "uncordon" | "undrain" as action:
                site.admin("POST", f"/nodes/{node}/{action}")
            case "update":
                site.admin("PUT", f"/nodes/{node}", as_body(change))
            case "label":
                labels = as_body({**change, "to": change["to"] or "its-own"})["labels"]
                site.admin("PUT", f"/nodes/{node}", {"label_changes": labels})
            case "set-config":
                site.admin("PUT", f"/admin/config/{change['key']}", {"value": change["to"]})
            case "raise-quota":
                site.admin("PATCH", f"/auth/namespaces/{request.namespace}/quota", as_body(change))
            case "grow-claim":
                ((path, _),) = claims_of(site, [request.namespace])
                site.admin("PUT", path, as_body(change))
            case "shrink-claims":
                shrink_claims(site, request.namespace, change["frees"], only_others="other claims" in remedy["advice"])
            case "register":
                register(site, f"new-{position}", change["shape"], f"{DEVICE} in that cell" in remedy["advice"])
            case "migrate":
                migrate(site, request.path.split("/")[2], node)
            case action:
                raise AssertionError(f"the test cannot carry out {action}")
    if any("action" in change for change in remedy["change"]):
        site.restart()
    return request


def as_body(change):
    name, _, key = change["field"].removesuffix("]").partition("[")
    return {name: {key: change["to"]} if key else change["to"]}


def edit_body(request, change):
    """The API itself rejects a field that the route lacks."""
    steps = [int(step) if step.isdecimal() else step for step in re.findall(r"[^.\[\]]+", change["field"])]
    if request.kind == "disk" and steps[0] == "data_disks" and request.body.get("size_gb") == change["from"]:
        steps = steps[2:]
    *outer, last = steps
    holder = request.body
    for step in outer:
        holder = holder[step] if isinstance(step, int) else holder.setdefault(step, {})
    if outer == ["affinity"]:
        holder[last].remove(change["from"])
    elif change["to"] is None and (isinstance(last, int) or last in holder):
        del holder[last]
    else:
        holder[last] = change["to"]


def claims_of(site, namespaces):
    for namespace in namespaces:
        path = f"/auth/namespaces/{namespace}/claims"
        for claim in site.admin("GET", path)["items"]:
            yield f"{path}/{claim['uuid']}", claim


def shrink_claims(site, own, frees, *, only_others):
    """Free no more than is advised. Only the deletion of a claim frees what its cores and pages count for."""
    others = [name for name in TENANTS if name != own]
    left = dict(frees)
    for path, claim in claims_of(site, others if only_others else [*others, own]):
        limits = {}
        for name, amount in left.items():
            freed = max(0, min(amount, claim[f"limit_{name}"] - claim[f"used_{name}"]))
            limits[f"limit_{name}"] = claim[f"limit_{name}"] - freed
            left[name] -= freed
        site.admin("PUT", path, limits)
    if any(left.values()):
        for path, _ in claims_of(site, others):
            site.admin("DELETE", path)


def register(site, name, shape, has_devices_beside_cores):
    """Add the smallest machine that meets the description."""
    overhead_mb = site.ctx.configuration().instance_overhead_mb
    counts = dict(shape.get("custom_resources", {}))
    groups = [1] * counts.pop(DEVICE, 0)
    cores = shape["cpus"] if shape.get("dedicated") else 0
    pages_mb = {shape["huge_pages_mb"]: shape["memory_mb"]} if "huge_pages_mb" in shape else {}
    memory_mb = max(1, overhead_mb) if pages_mb else overhead_mb + shape["memory_mb"]
    near = groups if has_devices_beside_cores else []
    cells = [cell(0, -(-cores // 2), memory_mb=memory_mb, pages_mb=pages_mb, groups=near)]
    cells += [cell(1, memory_mb=0, groups=groups)] if groups and not near else []
    labels = shape.get("labels", {}) | dict.fromkeys(shape.get("own_labels", ()), name)
    site.add_node(
        name,
        {"labels": labels, "custom_resources": counts, "gpu_count": shape.get("gpus", 0)},
        cpus=1 if cores else shape["cpus"],
        cpu_max_per_instance=shape["cpus"],
        memory_mb=memory_mb,
        disk_gb=shape["disk_gb"],
        pools={pool: (size_gb, "") for pool, size_gb in shape.get("storage_pools", {}).items()},
        cells=cells if cores or pages_mb or groups else (),
    )


def migrate(site, instance, node):
    site.admin("POST", f"/instances/{instance}/migrate", {"node": node})
    (incoming,) = charges.of_instance(site.db, instance, "incoming")
    fleet_setup.arrive(site.db, instance, fleet_setup.ask(incoming.node_id))
    fleet_setup.execute(site.db, "DELETE FROM operations")


def main(ledger):
    answers = sys.stdout
    sys.stdout = sys.stderr  # for the log
    with serving(ledger) as site:
        for line in sys.stdin:
            path, requests = json.loads(line)
            site.load(path)
            site.draw.seed(str(requests))
            trials = [try_remedies(site, Request(*request), until_one_works=True) for request in requests]
            answers.write(json.dumps(trials) + "\n")
            answers.flush()


if __name__ == "__main__":
    main(sys.argv[1])

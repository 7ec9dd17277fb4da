"""The situations in which an instance meets a request, and all requests that depend on them."""

import json
import sqlite3
from contextlib import closing, contextmanager
from dataclasses import asdict, replace
from unittest.mock import patch
from uuid import uuid4

from fleet.config import load_settings
from fleet.ledger.nodes import node_registry
from fleet.ledger.records import instances
from fleet.model.lifecycle import OperationKind
from fleet.model.nodes.features import Feature
from fleet.model.power.rescue import Rescue
from fleet.model.storage.disk_move import DiskMove
from fleet.services.base import view_cache
from fleet.services.base.context import Context
from tests.support.api.api_client import client_for
from tests.support.ledger import fleet_setup
from tests.support.rigs.attempts import finish_operations, worker_of
from tests.support.rigs.disk_setup import DATA, TwoNodes
from tests.support.services import placement_setup
from tests.support.services.rescue_setup import rescue_image
from tests.support.storage.iso_files import add_iso

ACCEPTED = "accepted"
# A method, a path below the instance, and a body.
REQUESTS = {
    "start": ("POST", "/start", None),
    "stop": ("POST", "/stop", None),
    "reboot": ("POST", "/reboot", None),
    "resize": ("POST", "/resize", {"disk_gb": 3}),
    "migrate": ("POST", "/migrate", {}),
    "fork": ("POST", "/fork", None),
    "snapshot": ("POST", "/snapshots", None),
    "restore": ("POST", "/restore", {"snapshot": "first"}),
    "rescue": ("POST", "/rescue", {"image": "tools"}),
    "change_disc": ("PUT", "/cdroms/1", {"image": "installer"}),
    "add_disk": ("POST", "/disks", {"name": "logs", "size_gb": 1}),
    "resize_disk": ("PATCH", "/disks/data", {"size_gb": 11}),
    "remove_disk": ("DELETE", "/disks/data", None),
    "move_disk": ("POST", "/disks/data/move", {"pool": "bulk"}),
    "delete": ("DELETE", "", None),
    "schedule_snapshots": ("PATCH", "", {"snapshot_every_seconds": 86_400}),
}
NEED_STOPPED_GUEST = {"start", "restore", "rescue"}


class Scene:
    """A running and a stopped instance on one node, on SQLite. Each request goes to the instance that suits it."""

    def __init__(self, db, folder):
        site = TwoNodes(db, folder)
        site.configure("NODE_METRICS_MAX_AGE_SECONDS", "900")  # one sample of each node serves a whole module
        settings = {"FLEET_BLOBS_PATH": str(folder), "FLEET_SNAPSHOTS_PATH": str(folder / "snapshots")}
        self.db = db
        self.ctx: Context = replace(site.ctx, settings=load_settings(None, settings))
        self.client = client_for(self.ctx)
        self._worker = worker_of(self.ctx, site.drivers.__getitem__)
        site.add_node("third", 500)
        rescue_image(db)
        add_iso(db)
        self.running = self._create(site)
        self.stopped = self._create(site)
        self.node = instances.get(db, self.running).node

    def _create(self, site):
        on_node = {"placement": {"node": "large"}, "disk_gb": 2, "data_disks": [asdict(DATA)]}
        uuid = placement_setup.created(site.ctx, on_node).uuid
        self.finish(uuid)
        self.set(uuid, request="JSON_REMOVE(request, '$.placement')")
        return uuid

    def prepare(self):
        """This needs the client to be open."""
        self.do(self.stopped, "stop")
        self.finish(self.stopped)
        self.client.post(f"/instances/{self.stopped}/snapshots", json={"name": "first"}).raise_for_status()
        self.finish(self.stopped)

    @contextmanager
    def undone(self):
        """Put the ledger back afterwards."""
        with closing(sqlite3.connect(":memory:")) as saved, closing(self._connect()) as ledger:
            ledger.backup(saved)
            try:
                yield
            finally:
                saved.backup(ledger)
                self.ctx.views.refresh()

    def reload_views(self):
        """A refresh finds what a situation has written into the nodes' rows only at certain times."""
        with patch.object(view_cache, "RELOAD_SECONDS", 0):
            self.ctx.views.refresh()

    def _connect(self):
        return sqlite3.connect(self.db.url.database)

    def instance_for(self, request):
        return self.stopped if request in NEED_STOPPED_GUEST else self.running

    def send(self, uuid, request, **more):
        method, path, body = REQUESTS[request]
        return self.client.request(method, f"/instances/{uuid}{path}", json={**(body or {}), **more} or None)

    def do(self, uuid, request, **more):
        self.send(uuid, request, **more).raise_for_status()

    def finish(self, uuid):
        finish_operations(self.db, self._worker, uuid)

    def answer(self, request, **more):
        """Return `ACCEPTED`, or the error code."""
        with self.undone():
            return _code(self.send(self.instance_for(request), request, **more))

    def answer_to_retry(self, kind):
        uuid = self.instance_for(kind)
        with self.undone():
            operation_id = self.queue(uuid, OperationKind(kind))
            failure = "UPDATE operations SET state = 'failed', finished_at = {now} WHERE uuid = :uuid"
            fleet_setup.execute(self.db, failure, uuid=operation_id)
            return _code(self.client.post(f"/operations/{operation_id}/retry"))

    def answer_to_explain(self, request):
        body = {"instance": self.instance_for(request), "reason": request, **REQUESTS[request][2]}
        response = self.client.post("/placements/explain", json=body)
        is_refused = any("is refused" in warning for warning in response.json().get("warnings", ()))
        return "conflict" if is_refused else _code(response)

    def queue(self, uuid, kind):
        operation_id = str(uuid4())
        node_id = node_registry.get(self.db, self.node).node_id
        fleet_setup.planned(
            self.db, uuid=operation_id, kind=kind, instance_uuid=uuid, namespace=fleet_setup.NAMESPACE, node_id=node_id
        )
        return operation_id

    def set(self, uuid, **expressions):
        assignments = ", ".join(f"{column} = {expression}" for column, expression in expressions.items())
        fleet_setup.execute(self.db, f"UPDATE instances SET {assignments} WHERE uuid = :uuid", uuid=uuid)

    def store(self, uuid, column, value):
        statement = f"UPDATE instances SET {column} = :value WHERE uuid = :uuid"
        fleet_setup.execute(self.db, statement, uuid=uuid, value=json.dumps(value))

    def report_features(self, features):
        """Make all nodes real ones, whose guests can migrate."""
        landing = {"uri": "qemu+tls://node/system"}
        worker = {"features": sorted(features), "landing": landing}
        fleet_setup.execute(self.db, "UPDATE nodes SET worker = :worker", worker=json.dumps(worker))


def _code(response):
    return ACCEPTED if response.is_success else response.json()["code"]


def _setting(**expressions):
    return lambda scene, uuid: scene.set(uuid, **expressions)


def _rescue(scene, uuid, **columns):
    scene.set(uuid, state="'running'", **columns)
    scene.store(uuid, "rescue", asdict(Rescue(image="tools", disk_gb=3)))


def _rescue_with_stop(scene, uuid):
    _rescue(scene, uuid)
    scene.queue(uuid, OperationKind.STOP)


def _maintenance(scene, _uuid):
    row = "(node, task_id, state, why, unmovable, state_at) VALUES (:node, 'task', 'ready', '', '[]', {now})"
    fleet_setup.execute(scene.db, f"REPLACE INTO maintenance_nodes {row}", node=scene.node)


def _link(scene, successor, adopted):
    """Make `successor` the result of a takeover."""
    identity = f"JSON_OBJECT('uuid', '{adopted}', 'cloud_init_id', '{adopted}')"
    scene.set(adopted, origin="'adopted'")
    scene.set(successor, identity_uuid=f"'{adopted}'", request=f"JSON_SET(request, '$.identity', {identity})")


def _replaced(scene, uuid):
    _link(scene, placement_setup.created(scene.ctx, {"placement": {"node": "third"}}).uuid, uuid)


def _original_runs(scene, uuid):
    original = placement_setup.created(scene.ctx, {"placement": {"node": "third"}}).uuid
    scene.set(original, state="'running'")
    _link(scene, uuid, original)


def _drain(scene, _uuid):
    fleet_setup.execute(scene.db, "UPDATE nodes SET scheduling = 'draining' WHERE name = :node", node=scene.node)


def _unknown_image(scene, uuid, origin):
    scene.report_features(Feature)
    scene.set(uuid, image="'gone'", origin=f"'{origin}'")


def _delete_behind_copy(scene, uuid):
    scene.do(uuid, "snapshot")
    scene.do(uuid, "delete")


def _full_queue(scene, uuid):
    pair = (OperationKind.STOP, OperationKind.START)
    for kind in 4 * (pair if uuid == scene.running else pair[::-1]):
        scene.queue(uuid, kind)


def _deleted(scene, uuid):
    scene.do(uuid, "delete")
    scene.set(uuid, state="'deleted'")
    fleet_setup.execute(scene.db, "DELETE FROM operations WHERE instance_uuid = :uuid", uuid=uuid)


# Each function puts one instance into its situation.
SITUATIONS = {
    "nothing": lambda _scene, _uuid: None,
    "running": _setting(state="'running'"),
    "creating": _setting(state="'creating'"),
    "error": _setting(state="'error'"),
    "lost": _setting(state="'lost'"),
    "deleting": lambda scene, uuid: scene.do(uuid, "delete"),
    "deleted": _deleted,
    "external": _setting(request="JSON_SET(JSON_REMOVE(request, '$.data_disks'), '$.external', JSON('true'))"),
    "adopted": _setting(origin="'adopted'"),
    "no_disk": _setting(disk_gb="0"),
    "unknown_image": lambda scene, uuid: _unknown_image(scene, uuid, "created"),
    "lost_image": lambda scene, uuid: _unknown_image(scene, uuid, "rebuilt"),
    "passthrough": _setting(state="'stopped'", request="JSON_SET(request, '$.gpus', 1)"),
    "passthrough_in_use": _setting(state="'running'", request="JSON_SET(request, '$.gpus', 1)"),
    "protected": _setting(protected="1"),
    "sleeping": _setting(state="'stopped'", sleeping="1"),
    "paused": _setting(state="'running'", pause_reason="'user'"),
    "off": _setting(state="'stopped'"),
    "replaced": _replaced,
    "original_runs": _original_runs,
    "rescue": lambda scene, uuid: scene.store(uuid, "rescue", asdict(Rescue(image="tools", disk_gb=3, is_over=True))),
    "rescue_system": _rescue,
    "paused_rescue_system": lambda scene, uuid: _rescue(scene, uuid, pause_reason="'user'"),
    "stopping_rescue_system": _rescue_with_stop,
    "migration": lambda scene, uuid: scene.do(uuid, "migrate"),
    "disk_move": lambda scene, uuid: scene.store(
        uuid, "disk_move", asdict(DiskMove(disk="root", from_pool="default", to_pool="bulk"))
    ),
    "unconfirmed_disks": lambda scene, uuid: scene.store(uuid, "unconfirmed_disks", ["data"]),
    "maintenance": _maintenance,
    "drain": _drain,
    "no_features": lambda scene, _uuid: scene.report_features(()),
    "open_resize": lambda scene, uuid: scene.do(uuid, "resize", disk_gb=4),
    "open_snapshot": lambda scene, uuid: scene.do(uuid, "snapshot"),
    "open_disk_change": lambda scene, uuid: scene.do(uuid, "add_disk", name="other"),
    "open_disk_move": lambda scene, uuid: scene.do(uuid, "move_disk"),
    "delete_behind_copy": _delete_behind_copy,
    "full_queue": _full_queue,
}

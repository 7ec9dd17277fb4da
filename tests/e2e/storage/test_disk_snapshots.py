"""Disk snapshots through the command line, a real API and a real worker that has only its node's token."""

import hashlib
import io
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from fleet.client import Client
from fleet.config import load_settings
from fleet.ledger.db.database import Database
from fleet.model.base.units import GIB
from fleet.services.disk_snapshots.rebuild import rebuild
from fleet.services.disk_snapshots.store import DiskSnapshotStore
from fleet.storage.formats.image_file import read_facts
from tests.servers import wait_until
from tests.support.api.served import As, Fleet, Served, clean_environment
from tests.support.ledger.fleet_setup import execute
from tests.support.programs.forked_daemons import ForkedDaemon

pytestmark = pytest.mark.system


@pytest.fixture
def served(tmp_path: Path, mariadb_url: str, redis_url: str) -> Iterator[Served]:
    with Served(tmp_path, mariadb_url, redis_url, workers=1) as running:
        yield running


@pytest.fixture
def worker(served: Served, tmp_path: Path) -> Iterator[None]:
    """Its own `SNAPSHOTS_PATH` is not the store, so every byte must pass through the API."""
    served.node("n1")
    with served.admin() as admin:
        (tmp_path / "token").write_text(admin.post("/nodes/n1/token").json()["token"])
    settings = {
        "REDIS_URL": served.redis_url,
        "API_URL": served.url,
        "NODE_NAME": "n1",
        "NODE_BACKEND": "simulated",
        "NODE_TOKEN_FILE": tmp_path / "token",
        "INSTANCES_PATH": tmp_path / "instances",
        "BLOBS_PATH": tmp_path / "node-blobs",
        "SNAPSHOTS_PATH": tmp_path / "unused",
        "DATABASE_URL": f"sqlite:///{tmp_path}/unused",  # as on a control host, where the token must win
    }
    config = tmp_path / "node.config"
    config.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
    process = ForkedDaemon(
        "worker", "--config", config, environment=clean_environment(), log=config.with_suffix(".log")
    )
    yield
    process.kill()
    process.wait()
    assert not (tmp_path / "unused").exists()


class Keyboard(io.StringIO):
    def isatty(self) -> bool:
        return True


def test_life_of_a_snapshot(worker: None, fleet: Fleet, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def done(command: str):
        ended = fleet(*command.split(), "--json")
        assert ended.code == 0, ended
        return ended.json

    def refused(command: str) -> str:
        ended = fleet(*command.split())
        assert ended.code == 1, ended
        return " ".join(ended.err.split())

    done("namespace create ci")
    web = done("instance create web --namespace ci --cpus 2 --memory 64 --disk 3 --wait")
    taken = done("snapshot create ci/web --name first --wait")
    assert (taken["state"], taken["namespace"], taken["instance_uuid"]) == ("ready", "ci", web["uuid"])
    assert "has a snapshot named first" in refused("snapshot create ci/web --name first")
    assert "first" in fleet("snapshot", "list", "--instance", "ci/web").out

    assert "holds one disk" in fleet("snapshot", "export", "ci/first", "out.qcow2", "--disk=data", "--disk=root").err
    done("snapshot export ci/first out.qcow2")
    exported = tmp_path / "out.qcow2"
    assert hashlib.sha256(exported.read_bytes()).hexdigest() == taken["sha256"]
    with exported.open("rb") as file:
        assert read_facts(file, "export", taken["size_bytes"]).disk_bytes == 3 * GIB

    assert "only a stopped one can be restored" in refused("instance restore ci/web --snapshot first")
    done("instance stop ci/web --wait")
    assert done("instance restore ci/web --snapshot first --wait")["state"] == "stopped"
    copy = done("instance create copy --namespace ci --snapshot first --wait")
    shown = done("instance show ci/copy")
    assert (shown["state"], shown["cpus"], shown["disk_gb"], shown["snapshot"]) == ("running", 2, 3, taken["uuid"])

    done("instance stop ci/copy --wait")
    assert "another instance, web" in done("instance restore ci/copy --snapshot first --wait")["warnings"][0]
    assert "warnings" not in done("instance restore ci/web --snapshot first --wait")
    with monkeypatch.context() as terminal:
        terminal.setattr(sys.stderr, "isatty", lambda: True)
        for answer, options, code in (("\n", [], 2), ("y\n", [], 0), ("", ["--yes"], 0)):
            terminal.setattr(sys, "stdin", Keyboard(answer))
            assert fleet("instance", "restore", "ci/copy", "--snapshot", "first", "--wait", *options).code == code

    stored = tmp_path / "snapshots" / taken["uuid"] / "disk.qcow2"
    content = stored.read_bytes()
    stored.write_bytes(b"garbage!" + content[8:])
    assert "is damaged" in refused("instance restore ci/web --snapshot first --wait")
    assert "is damaged" in refused("snapshot export ci/first damaged.qcow2")
    stored.write_bytes(content[:-1])
    assert "is damaged" in refused("instance restore ci/web --snapshot first --wait")
    assert "is damaged" in refused("snapshot export ci/first damaged.qcow2")
    assert list(tmp_path.glob("*damaged*")) == []

    done("instance update ci/web --name renamed")
    done(f"instance delete ci/renamed {copy['uuid']} --wait")
    for name in ("web", "renamed"):
        assert "first" in fleet("snapshot", "list", "--instance", f"ci/{name}").out
    assert "no such instance" in refused("snapshot list --instance web --namespace system")
    done("instance create web --namespace ci --cpus 1 --memory 64 --wait")
    assert "first" in fleet("snapshot", "list", "--instance", "ci/web").out
    done("instance delete ci/web --wait")
    assert "still holds 1 snapshot" in refused("namespace delete ci")
    done("snapshot delete ci/first")
    wait_until(lambda: not stored.parent.exists(), seconds=60, what="the removal")  # the API's tidying may take it over
    assert "no such snapshot: first" in refused("snapshot show ci/first")
    assert fleet("namespace", "delete", "ci").code == 0


@pytest.mark.parametrize("worker", ["token"], indirect=True)
def test_deleted_guest_returns_after_a_rebuild(worker: None, served: Served, fleet: Fleet, tmp_path: Path) -> None:
    def done(command: str):
        ended = fleet(*command.split(), "--json")
        assert ended.code == 0, ended
        return ended.json

    (tmp_path / "user-data").write_text("#!/bin/sh\necho secret\n")
    done("namespace create ci")
    options = "--tag role=db --snapshot-every 300d --user-data user-data"
    done(f"instance create web --namespace ci --cpus 1 --memory 64 --disk 1 {options} --wait")
    before = done("instance show ci/web")
    done("snapshot create ci/web --name last --wait")
    assert "still exists" in fleet("instance", "recreate", "--snapshot", "ci/last").err
    assert fleet("snapshot", "show", "ci/last", "--json").json["instance_exists"]
    copy = done("instance create copy --namespace ci --snapshot last --wait")
    assert any("fleet instance recreate --snapshot ci/last" in warning for warning in copy["warnings"])
    done("instance delete ci/web --wait")
    with closing(Database(served.database_url)) as db:
        execute(db, "DELETE FROM disk_snapshots")
        store = DiskSnapshotStore(load_settings(None, {"FLEET_SNAPSHOTS_PATH": str(tmp_path / "snapshots")}))
        assert [row["result"] for row in rebuild(db, store, "test", dry_run=False)] == ["restored"]

    with served.admin() as admin:
        key = admin.post("/auth/namespaces/ci/keys", {"name": "reader", "read_only": True}).json()["key"]
    with As.login(served.url, "ci", key) as reader, served.namespace("other") as stranger:
        preview = reader.post("/instances/recreate", {"snapshot": "last", "dry_run": True})
        assert (preview.json()["name"], preview.json()["not_restored"]) == ("web", [])
        assert "secret" not in preview.text + reader.get("/snapshots/last").text
        assert reader.post("/instances/recreate", {"snapshot": "last"}).status_code == 403
        assert stranger.post("/instances/recreate", {"snapshot": "last"}).status_code == 404
    assert (
        "web would get all its settings back" in fleet("instance", "recreate", "--snapshot", "ci/last", "--dry-run").out
    )
    with Client(served.url, key=served.admin_key) as client:
        assert client.instances.preview_recreate("last", namespace="ci").placement.fits
        assert not client.snapshots.get("last", namespace="ci").instance_exists
        accepted = client.instances.recreate("last", namespace="ci", idempotency_key="once")
        assert client.snapshots.list()[0].instance_exists
        assert client.instances.recreate("last", namespace="ci", idempotency_key="once").raw == accepted.raw
        after = accepted.wait().raw

    assert after["uuid"] != before["uuid"]
    kept = ("name", "namespace", "tags", "interfaces", "snapshot_every_seconds", "user_data_sha256")
    assert {name: after[name] for name in kept} == {name: before[name] for name in kept}

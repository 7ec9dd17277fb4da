"""`fleet.client` against a whole control plane with two simulated nodes."""

import hashlib
import re
from datetime import UTC, datetime

import pytest

from fleet.cli.app import run
from fleet.client import (
    AmbiguousName,
    Client,
    Forbidden,
    InstanceProtected,
    InvalidArgument,
    InvalidRequest,
    NameTaken,
    NotFound,
    OutOfCapacity,
    Unauthenticated,
)
from tests.hypervisor.image_files import qcow2, serving
from tests.support.api.scripted_api import dead_host
from tests.support.programs.preset_plane import NO_CACHE, make_namesake, preset_plane
from tests.tidy.tree import ROOT

pytestmark = pytest.mark.system

NODES = [{"name": name, "cpu_threads": 16, "memory_mb": 65_536, "disk_gb": 500} for name in ("n1", "n2")]
SMALL = {"cpus": 1, "memory_mb": 256, "disk_gb": 1}


@pytest.fixture(scope="module")
def plane(tmp_path_factory):
    settings = NO_CACHE | {"SCHEDULER_TARGET_LOAD": "0"}
    with preset_plane(tmp_path_factory.mktemp("client"), settings, simulated=NODES) as plane:
        yield plane


@pytest.fixture
def client(plane):
    with plane.client() as client:
        yield client


@pytest.fixture
def environment(plane, monkeypatch, tmp_path):
    """The first of its two API hosts is down."""
    with dead_host() as dead:
        monkeypatch.setenv("FLEET_URL", f"{dead},{plane.url}")
        monkeypatch.setenv("FLEET_KEY", plane.admin_key())
        monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
        yield


def test_examples_of_the_manual_run(environment, capsys):
    *examples, refused = re.findall(r"(?s)```python\n(.*?)```", (ROOT / "docs/reference/python.md").read_text())

    for example in examples:
        exec(example, {})
    with pytest.raises(SystemExit, match="out_of_capacity"):
        exec(refused, {})

    printed = capsys.readouterr().out
    assert "n2 is active" in printed
    assert "caller" in printed


def test_command_line_takes_several_hosts(environment, capsys):
    assert run(["--simple", "node", "list"]) == 0
    assert "n2" in capsys.readouterr().out


def test_life_of_an_instance(client):
    instances = client.instances
    assert instances.explain("life", **SMALL).fits
    assert instances.find("life") is None

    created = instances.create("life", **SMALL, tags={"a": "1", "b": "2"}, idempotency_key="once").wait()

    assert instances.create("life", **SMALL, tags={"a": "1", "b": "2"}, idempotency_key="once").uuid == created.uuid
    assert created.created_at.tzinfo is UTC
    assert [found.uuid for found in instances.list(tags={"a": "1", "b": None})] == [created.uuid]
    updated = instances.update("life", tags={"a": None}, protected=True)
    assert (updated.tags, sorted(updated.changed)) == ({"b": "2"}, ["protected", "tags"])
    with pytest.raises(InstanceProtected):
        instances.delete(created)
    instances.update(created, protected=False)

    assert instances.stop(created).wait().state == "stopped"
    assert not instances.explain_resize(created, memory_mb=9_000_000).fits
    assert instances.resize(created, cpus=2).wait().cpus == 2
    assert instances.start(created).wait().state == "running"
    assert instances.reboot(created, hard=True).wait().state == "running"
    (destination,) = instances.explain_migration(created).ranked
    assert instances.migrate(created).wait().node == destination != created.node
    fork = instances.fork(created).wait()
    assert fork.name == "life-fork"

    assert {"create", "resize", "migrate"} <= {operation.kind for operation in client.operations.list(instance=created)}
    assert "instance stopped" in [event.message for event in instances.events(created)]
    assert [instances.delete(instance).wait().state for instance in (fork, created)] == ["deleted", "deleted"]


def test_refusals(plane, client):
    first = client.instances.create("twin", **SMALL, external=True).wait()
    with pytest.raises(NameTaken) as taken:
        client.instances.create("twin", **SMALL)
    assert taken.value.instance_uuid == first.uuid

    second = client.instances.create("second", **SMALL, external=True)
    make_namesake(plane, second.uuid, "twin")
    for look_up in (client.instances.get, client.instances.find):
        with pytest.raises(AmbiguousName) as ambiguous:
            look_up("twin")
        assert set(ambiguous.value.uuids) == {first.uuid, second.uuid}
    client.instances.delete(first)
    client.instances.delete(second.uuid)

    with pytest.raises(InvalidRequest) as invalid:
        client.instances.create("none", cpus=0, memory_mb=64)
    assert list(invalid.value.fields) == ["cpus"]
    with pytest.raises(OutOfCapacity) as full:
        client.instances.create("large", cpus=1, memory_mb=100_000)
    assert full.value.remedies[0].text in str(full.value)
    with pytest.raises(NotFound, match="absent"):
        client.nodes.get("absent")


def test_images_and_snapshots(client, tmp_path):
    file = tmp_path / "disk.qcow2"
    file.write_bytes(qcow2())
    sha256 = hashlib.sha256(qcow2()).hexdigest()
    with pytest.raises(InvalidArgument, match=sha256):
        client.images.add("uploaded", file, sha256=64 * "0")
    with pytest.raises(InvalidArgument, match=hashlib.sha512(file.read_bytes()).hexdigest()):
        client.images.add("uploaded", file, sha512=128 * "0")
    assert client.images.add("uploaded", file).sha256 == sha256
    with serving({"disk.qcow2": qcow2()}) as server:
        fetched = client.images.add("fetched", f"{server.url}/disk.qcow2", sha256=sha256)
    assert fetched.url
    assert ["has no boot sector" in warning for warning in fetched.warnings] == [True]
    client.images.delete("fetched")
    assert [image.name for image in client.images.list()] == ["uploaded"]

    guest = client.instances.create("guest", **SMALL).wait()
    snapshot = client.snapshots.wait(client.snapshots.create(guest, name="before"))
    client.snapshots.export("before", tmp_path / "copy")
    assert hashlib.sha256((tmp_path / "copy").read_bytes()).hexdigest() == snapshot.sha256
    assert client.snapshots.list(instance=guest) == [snapshot]
    client.instances.stop(guest).wait()
    assert client.instances.restore(guest, "before").wait().state == "stopped"
    client.snapshots.delete(snapshot)
    client.instances.delete(guest).wait()


def test_nodes(client):
    assert client.nodes.label("n1", {"rack": "a", "row": "1"}).labels.items() >= {("rack", "a"), ("row", "1")}
    assert "row" not in client.nodes.label("n1", {"row": None}).labels
    assert client.nodes.cordon("n1").scheduling == "cordoned"
    assert client.nodes.uncordon("n1").scheduling == "enabled"
    with pytest.raises(InvalidArgument, match="dry run"):
        client.tasks.wait(client.nodes.drain("n1", dry_run=True))
    assert client.tasks.rebalance(dry_run=True).state == "planned"
    assert client.nodes.register("spare", backend="simulated").sample_at is None
    client.nodes.delete("spare")
    assert [node.name for node in client.nodes.list()] == list(client.get_cluster_resources()["per_node"])


def test_namespace_with_keys_and_a_claim(client, plane):
    client.namespaces.create("ci")
    limits = {"limit_cpus": 2, "limit_memory_mb": 2048, "limit_disk_gb": 10}
    claim = client.claims.create("ci", **limits, expires_in_seconds=3600)
    assert claim.expires_at > datetime.now(UTC)
    assert client.claims.update("ci", claim.uuid, limit_cpus=3, expires_in_seconds=None).expires_at is None
    assert client.namespaces.get("ci").limit_cpus == 3
    assert client.claims.list() == client.claims.list("ci")
    client.claims.delete("ci", claim.uuid)

    key = client.keys.create("ci", "viewer", read_only=True)
    assert [listed.read_only for listed in client.keys.list("ci")] == [True]
    with Client(plane.url, "ci", key.key) as viewer:
        assert viewer.instances.list() == []
        with pytest.raises(Forbidden):
            viewer.instances.create("no", **SMALL)
        client.keys.rotate("ci", "viewer")
        with pytest.raises(Unauthenticated, match="login failed"):
            viewer.instances.list()
    with Client(plane.url, "ci", client.keys.create("ci", "ann").key) as ann:
        made = ann.keys.create("ci", "job", role="operator", tag="web")
    assert (made.role, made.tag, made.made_by, len(made.warnings)) == ("operator", "web", "ci/ann", 1)
    assert "ci/job" in client.keys.delete("ci", "ann", dry_run=True).warnings[0]
    assert [key.name for key in client.keys.delete("ci", "ann", with_descendants=True).descendants] == ["job"]
    client.namespaces.delete("ci")

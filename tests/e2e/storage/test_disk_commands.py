"""Changing data disks with `fleet instance disk` and in the web console, on a simulated node."""

import io
import sys
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from fleet.client import Client, Operation
from fleet.client.instances import Operations
from fleet.model.operations.operation import NEXT_START
from tests.servers import free_port
from tests.support.api.served import Fleet, Names
from tests.support.programs.browser import open_page
from tests.support.programs.forking_plane import ForkingPlane

pytestmark = pytest.mark.system

POOLS = {"bulk": {"size_gb": 1000}, "fast": {"size_gb": 100, "offline": "it is not mounted"}}
NODE = {"name": "a", "cpu_threads": 64, "memory_mb": 65536, "disk_gb": 500, "storage_pools": POOLS}


@pytest.fixture(scope="module")
def served(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SimpleNamespace]:
    """What the fixture `fleet` needs, of a cluster that has a worker."""
    with ForkingPlane(port=free_port(), state=tmp_path_factory.mktemp("disks"), simulated=[NODE]) as plane:
        yield SimpleNamespace(url=plane.url, key_file=plane.state / "admin.key")


@pytest.fixture
def client(served: SimpleNamespace) -> Iterator[Client]:
    with Client.from_env(url=served.url, key_file=served.key_file, environ={}) as admin:
        yield admin


@pytest.fixture
def name(client: Client, new_name: Names) -> str:
    disks = [{"name": "data", "size_gb": 2}]
    return client.instances.create(new_name("db"), cpus=1, memory_mb=64, disk_gb=1, data_disks=disks).wait().name


def test_disks_are_added_grown_and_removed(fleet: Fleet, name: str) -> None:
    added = fleet("instance", "disk", "add", name, "logs", "--size", "10G", "--pool", "bulk", "--wait")
    fleet("instance", "disk", "resize", name, "logs", "--size", "+5G", "--wait")
    fleet("instance", "disk", "update", name, "logs", "--no-snapshot")
    fleet("instance", "disk", "remove", name, "data", "--yes", "--wait")

    assert "is added, with 10 GiB in pool bulk" in added.out
    assert "next start" not in added.out
    assert fleet("instance", "disk", "list", name, "--simple").out.splitlines()[1:] == [
        "root,1,default,yes,ok,-",
        "logs,15,bulk,no,ok,/dev/disk/by-id/virtio-logs",
    ]


def test_list_begins_with_the_root_disk_unless_it_is_sorted(fleet: Fleet, name: str) -> None:
    def listed(*options: str) -> list[str]:
        return [disk["name"] for disk in fleet("--json", "instance", "disk", "list", name, *options).json["items"]]

    assert listed() == ["root", "data"]
    assert listed("--sort", "-size") == ["data", "root"]


def test_root_disk_moves(fleet: Fleet, name: str) -> None:
    move = ("instance", "disk", "move", name, "root", "--pool")

    assert "pool fast is offline" in fleet(*move, "fast").err
    assert "is moved to pool bulk." in fleet(*move, "bulk", "--wait").out
    assert "is in pool bulk already." in fleet(*move, "bulk").out


def test_add_says_when_the_guest_needs_a_restart(fleet: Fleet, name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    # A simulated guest always has a free port.
    monkeypatch.setattr(Operations, "get", lambda *_: Operation.of({"step": NEXT_START}))

    added = fleet("instance", "disk", "add", name, "logs", "--size", "1", "--wait")

    assert f"at its next start.\nTo apply it now: fleet instance reboot {name}" in added.out


@pytest.mark.parametrize(
    ("is_terminal", "typed", "stays"), [(False, "y\n", True), (True, "\n", True), (True, "y\n", False)]
)
def test_remove_needs_a_yes_from_a_terminal(fleet, client, name, monkeypatch, *, is_terminal, typed, stays) -> None:
    monkeypatch.setattr(sys, "stdin", io.StringIO(typed))
    monkeypatch.setattr(sys.stdin, "isatty", lambda: is_terminal)
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)

    ended = fleet("instance", "disk", "remove", name, "data", "--wait")

    assert "destroys all data on disk data" in ended.err
    assert bool(ended.code) == stays
    assert bool(client.instances.get(name).data_disks) == stays


def test_web_console_changes_disks_on_a_phone(served: SimpleNamespace, client: Client, tmp_path: Path) -> None:
    with open_page(served.url, tmp_path) as page:
        page.sign_in("system", served.key_file.read_text().strip())
        page.visit("create")
        page.fill("Name", "store")
        page.activate("Data disks")
        page.sees("Pools: default, bulk, fast.")
        page.fill("Further disks", "tmp, size=2G, snapshot=no")
        page.sees("There is room")
        page.activate("Create")

        page.open_tab("Disks")
        assert page.texts("[aria-label=Disks] [data-label=Name]") == ["root", "tmp"]
        page.activate("Grow")
        page.sees("Resize store")
        page.activate("Close")
        page.run("$$('[aria-label=Disks] [data-label=Actions]').at(-1).querySelector('button').click()")
        page.fill("Size", "3G")
        page.sees("It fits.")
        page.activate("Apply")
        page.sees("The disk has grown")
        page.activate("Close")
        assert [(disk.size_gb, disk.snapshot) for disk in client.instances.get("store").data_disks] == [(3, False)]

        page.activate("Remove")
        page.activate("Destroy the data")
        page.sees("The disk was removed")
        page.activate("Close")
        page.activate("Add disk")
        page.fill("Name", "logs")
        page.fill("Size", "5G")
        page.fill("Pool", "bulk")
        page.sees("It fits.")
        page.activate("Add disk")
        page.sees("The disk was added")
        assert [(disk.name, disk.pool) for disk in client.instances.get("store").data_disks] == [("logs", "bulk")]
        page.activate("Close")
        page.activate("Move")
        page.sees("Move disk root")
        page.fill("Pool", "bulk")
        page.sees("It fits.")
        page.activate("Move disk")
        page.sees("The disk has moved")
        assert client.instances.get("store").pool == "bulk"

        page.visit(f"snapshots/{client.snapshots.create('store', name='both').uuid}")
        page.sees("qcow2")
        page.run("$$('[aria-label=Disks] button').at(-1).click()")
        page.activate("Download")
        page.sees("both.logs.qcow2 is intact")
        page.activate("Close")

        client.instances.stop("store").wait()
        page.activate("Restore")
        page.fill("Only these disks", "logs")
        page.sees("different moments")
        page.activate("Replace the disks")
        page.sees("The snapshot was restored")
        client.instances.restore("store", "both", disks=["root"]).wait()
        restores = client.instances.events("store", message="instance restored")
        assert sorted(event.payload["only_disks"] for event in restores) == [["logs"], ["root"]]

        page.visit("nodes/a")
        page.sees("Pool fast is offline: it is not mounted.")

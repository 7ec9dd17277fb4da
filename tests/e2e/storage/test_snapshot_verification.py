"""`fleet snapshot verify` and the web console's button, in a new trial with a simulated node."""

from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from fleet.client import Client, Snapshot
from tests.servers import free_port, wait_until
from tests.support.api.served import Fleet, Names
from tests.support.programs.browser import open_page
from tests.support.programs.forking_plane import ForkingPlane
from tests.support.rigs.chains import flip_a_bit

pytestmark = pytest.mark.system

NODE = {"name": "a", "cpu_threads": 8, "memory_mb": 8192, "disk_gb": 100}


@pytest.fixture(scope="module")
def served(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SimpleNamespace]:
    state = tmp_path_factory.mktemp("verify")
    with ForkingPlane(port=free_port(), state=state, simulated=[NODE], reconciler=False) as plane:
        yield SimpleNamespace(url=plane.url, key_file=plane.state / "admin.key", store=plane.state / "snapshots")


@pytest.fixture
def chain(served: SimpleNamespace, new_name: Names) -> list[Snapshot]:
    with Client.from_env(url=served.url, key_file=served.key_file, environ={}) as client:
        instance = client.instances.create(new_name("web"), cpus=1, memory_mb=64, disk_gb=1).wait()
        snapshots = client.snapshots
        return [snapshots.wait(snapshots.create(instance, name=new_name(name))) for name in ("base", "child")]


def test_command_finds_damage_in_a_parent_and_its_repair(
    fleet: Fleet, served: SimpleNamespace, chain: list[Snapshot]
) -> None:
    base, child = chain
    assert child.chain_bytes == child.stored_bytes + base.size_bytes
    assert fleet("snapshot", "verify", "--instance", base.instance_uuid).out.count("good") == 2

    flip_a_bit(served.store / base.uuid / "disk.qcow2")
    verified = fleet("snapshot", "verify", child.name, "--json")
    assert (verified.code, verified.json["items"][0]["damaged_files"][0]["snapshot_uuid"]) == (1, base.uuid)
    assert "disk.qcow2 (altered)" in " ".join(fleet("snapshot", "show", child.name).out.split())
    listed = fleet("snapshot", "list", "--instance", base.instance_uuid, "--json").json["items"]
    assert [snapshot["spoiled"] for snapshot in listed] == [True, True]

    flip_a_bit(served.store / base.uuid / "disk.qcow2")
    assert fleet("snapshot", "verify", child.name).code == 0


@pytest.mark.parametrize("damage", ["full copy altered", "full copy missing", "sums altered"])
def test_export_that_meets_damage_has_it_verified(
    fleet: Fleet, served: SimpleNamespace, chain: list[Snapshot], tmp_path: Path, damage: str
) -> None:
    base, child = chain
    exported = base
    if damage == "full copy altered":
        flip_a_bit(served.store / base.uuid / "disk.qcow2")
    elif damage == "full copy missing":
        (served.store / base.uuid / "disk.qcow2").unlink()
    else:
        exported = child
        flip_a_bit(served.store / child.uuid / "disk.sums")

    assert fleet("snapshot", "export", exported.uuid, str(tmp_path / "out.qcow2")).code != 0

    wait_until(lambda: fleet("snapshot", "show", exported.uuid, "--json").json["spoiled"], seconds=60, what="damage")


def test_delete_says_whether_the_files_stay(fleet: Fleet, chain: list[Snapshot]) -> None:
    base, child = chain

    assert "its files stay" in fleet("snapshot", "delete", base.uuid).err
    assert "its files stay" not in fleet("snapshot", "delete", child.uuid).err


def test_button_shows_the_damaged_file(served: SimpleNamespace, chain: list[Snapshot], tmp_path: Path) -> None:
    base, child = chain
    (served.store / base.uuid / "disk.qcow2").unlink()
    with open_page(served.url, tmp_path) as page:
        page.sign_in("system", served.key_file.read_text().strip())
        page.visit(f"snapshots/{child.uuid}")
        page.sees("on top of earlier snapshots")
        page.activate("Verify")
        page.sees("reads and checks")
        page.activate("Verify snapshot")
        page.sees("Damage spoils this snapshot")
        page.sees(f"{base.uuid}/disk.qcow2")

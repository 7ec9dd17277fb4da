"""What a user reads after a typo or a slip."""

import json
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from unittest.mock import Mock
from uuid import uuid4

import pytest

from fleet.ledger.db.database import Database
from fleet.ledger.records import images
from fleet.model.access.actor import FLEET
from fleet.model.image import Image, ImageFile, ImageFormat
from tests.support.api.cli_setup import created
from tests.support.api.served import As, Fleet, Served, assert_problem, clean_environment, served_on
from tests.support.services.reschedule_setup import runs

pytestmark = pytest.mark.system

WORKER = {"version": "libvirt 9.0", "networks": ["lan"], "machines": [], "cpu_models": []}
TINY = Image(
    id=str(uuid4()), name="tiny", format=ImageFormat.QCOW2, arch="amd64", min_disk_gb=1, file=ImageFile("0" * 64, 1024)
)
SMALL = "--cpus 1 --memory 128M"


@pytest.fixture(scope="module")
def served(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Served]:
    """The suggestions depend on all of these names."""
    with served_on(request, tmp_path_factory.mktemp("messages"), workers=1) as running, running.admin() as admin:
        running.node("host-a", labels={"kind": "real"}, worker=WORKER)
        running.node("host-b", labels={"kind": "real"}, worker=WORKER)
        for number in range(1, 12):
            running.node(f"sim-{number:02d}")
        admin.post("/auth/namespaces", {"name": "shop"}).raise_for_status()
        with closing(Database(running.database_url)) as db:
            images.add(db, TINY, by=FLEET)
        moved = {"name": "moved", "cpus": 1, "memory_mb": 64, "placement": {"node": "sim-01"}}
        uuid = admin.post("/instances", moved).json()["uuid"]
        with closing(Database(running.database_url)) as db:
            runs(Mock(database=db), uuid)
        yield running


@pytest.mark.parametrize(
    ("line", "meant"),
    [
        ("instance list --state stoped", "stopped"),
        ("instance list --state sleping", "sleeping"),
        ("operation list --state faild", "failed"),
        ("task list --state canceled", "cancelled"),
        ("task list --kind drian", "drain"),
        ("decision list --outcome refuse", "refused"),
        ("node events host-a --level warn", "warning"),
        ("capacity --survive racks", "rack"),
        ("explain --instance moved --reason migration", "migrate"),
        ("node update host-a --backend libvrt", "libvirt"),
        (f"instance create x {SMALL} --restart onfailure", "on-failure"),
        (f"instance create x {SMALL} --arch amd46", "amd64"),
        (f"instance create x {SMALL} --strategy bestfit", "best-fit"),
        (f"instance create x {SMALL} --node hosta", "host-a"),
        (f"instance create x {SMALL} --namespace shopp", "shop"),
        ("instance create x --image tinny --label kind=real", "tiny"),
        ("instance update moved --node hosta", "host-a"),
        ("instance migrate moved --to sim02", "sim-02"),
        ("node drain sim-01 --to sim-03,sim02 --dry-run", "sim-02"),
        ("node show hosta", "host-a"),
        ("node cordon hosta", "host-a"),
        ("node events hosta", "host-a"),
        ("node token hosta", "host-a"),
        ("node remove hosta", "host-a"),
        ("node use hosta", "host-a"),
        ("capacity --survive node --node hosta", "host-a"),
        ("image show tinny", "tiny"),
        ("image remove tinny", "tiny"),
        ("instance list --namespace shopp", "shop"),
        ("snapshot list --namespace shopp", "shop"),
        ("namespace show shopp", "shop"),
        ("key list shopp", "shop"),
        ("claim list shopp", "shop"),
        ("claim show shopp", "shop"),
        ("claim create shopp --cpus 1 --memory 1G --disk 1G --expires-in 1h", "shop"),
    ],
)
def test_refused_typo_gets_one_suggestion(fleet: Fleet, line: str, meant: str) -> None:
    ended = fleet(*line.split())

    assert ended.code in {1, 2}
    assert ended.err.lower().count(f"did you mean {meant}?") == 1, ended.err


@pytest.mark.parametrize(
    ("line", "meant"),
    [
        ("instance list --node hosta", "host-a"),
        ("operation list --node hosta", "host-a"),
        ("task list --node hosta", "host-a"),
        ("instance events moved --why --expected hosta", "host-a"),
        (f"explain {SMALL} --node hosta", "host-a"),
        ("explain --instance moved --reason migrate --destination sim02", "sim-02"),
        ("explain --image tinny --label kind=real", "tiny"),
        ("explain --image tinny", "tiny"),
        ("instance create typo --image tinny --node sim-05", "tiny"),
    ],
)
def test_typo_that_is_no_error_gets_a_suggestion(fleet: Fleet, line: str, meant: str) -> None:
    ended = fleet(*line.split())

    assert ended.code == 0
    assert f"did you mean {meant}?" in ended.out + ended.err


@pytest.mark.parametrize("name", ["db-1", "system/db-1"])
def test_deleted_instance_is_not_mistaken_for_its_sibling(fleet: Fleet, admin: As, served: Served, name: str) -> None:
    external = {"cpus": 1, "memory_mb": 64, "external": True}
    first, second = (admin.post("/instances", {**external, "name": f"db-{number}"}).json() for number in (1, 2))
    admin.delete(f"/instances/{first['uuid']}").raise_for_status()

    deleted = fleet("instance", "stop", name)
    unknown = fleet("instance", "stop", "db-3")
    admin.delete(f"/instances/{second['uuid']}").raise_for_status()

    assert (deleted.code, unknown.code) == (1, 1)
    assert "db-1 was deleted" in deleted.err
    assert f"fleet snapshot list --instance {first['uuid']}" in deleted.err
    assert "fleet instance recreate --snapshot" in deleted.err
    assert not re.search(r"\bdb-2\b", deleted.err + unknown.err)  # a uuid can contain these characters


def test_empty_list_of_a_known_node_has_no_note(fleet: Fleet) -> None:
    assert fleet("instance", "list", "--node", "host-b").err == ""


def test_unknown_state_lists_the_valid_ones_once(admin: As) -> None:
    problem = assert_problem(admin.get("/instances?state=stoped"), 400, "invalid_request", "state")

    assert [error["field"] for error in problem["errors"]] == ["state"]
    assert all(f"'{state}'" in problem["detail"] for state in ("running", "stopped", "sleeping", "paused"))


def test_api_puts_the_suggestion_into_the_detail(admin: As) -> None:
    problem = assert_problem(admin.get("/nodes/hosta"), 404, "not_found")

    assert (problem["detail"], problem["nearest"]) == ("no such node; did you mean host-a?", ["host-a"])


def test_tenant_gets_no_names_but_those_of_its_own_nodes(
    served: Served, admin: As, fleet: Fleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    key = admin.post("/auth/namespaces/shop/keys", {"name": "own"}).json()["key"]
    monkeypatch.setenv("FLEET_KEY", key)
    monkeypatch.setenv("FLEET_NAMESPACE", "shop")
    created(fleet, "--node", "sim-07", name="own")

    for line in ("instance list", f"explain {SMALL}", f"instance create x {SMALL}", "instance update own"):
        ended = fleet(*line.split(), "--node", "hosta")
        assert "did you mean" not in (ended.out + ended.err).lower()
    assert "system" not in fleet("instance", "list", "--namespace", "systen").err
    assert "did you mean sim-07?" in fleet("instance", "list", "--node", "sim07").err


def test_second_instance_of_a_name_is_refused(fleet: Fleet) -> None:
    first = created(fleet, "--node", "sim-04", name="twice")

    for options in ((), ("--dry-run",)):
        second = fleet("instance", "create", "twice", *SMALL.split(), *options)

        assert (second.code, first["uuid"] in second.err) == (1, True), second


def test_sizes_can_be_relative(fleet: Fleet) -> None:
    created(fleet, "--external", "--node", "sim-06", name="grown")
    fleet("claim", "create", "shop", "--cpus", "4", "--memory", "2G", "--disk", "10G", "--expires-in", "1h")

    grown = fleet("instance", "resize", "grown", "--cpus", "+2", "--memory", "+1G", "--disk", "+1G", "--json").json
    shrunk = fleet("instance", "resize", "grown", "--memory", "-512M", "--json").json
    too_far = fleet("instance", "resize", "grown", "--cpus", "-4")
    explained = fleet("explain", "--instance", "grown", "--reason", "resize", "--cpus", "+900")
    claim = fleet("claim", "update", "shop", "--cpus", "-1", "--disk", "+5G", "--json").json

    assert (grown["cpus"], grown["memory_mb"], grown["disk_gb"]) == (3, 1088, 2)
    assert (shrunk["cpus"], shrunk["memory_mb"]) == (3, 576)
    assert (too_far.code, too_far.err) == (2, "fleet: cpus is 3, so it cannot shrink by 4\n")
    assert "903" in explained.out
    assert (claim["limit_cpus"], claim["limit_memory_mb"], claim["limit_disk_gb"]) == (3, 2048, 15)
    assert fleet("explain", "--cpus", "1", "--memory", "+1G").code == 2


def test_node_removal_names_the_instances(fleet: Fleet) -> None:
    made = created(fleet, "--node", "sim-08", name="blocker")

    problem = fleet("node", "remove", "sim-08", "--json").json

    assert "still holds system/blocker;" in problem["detail"]
    assert problem["instances"] == [made["uuid"]]


def test_output_needs_no_utf8(served: Served, fleet: Fleet) -> None:
    created(fleet, "--node", "sim-09", "--tag", "owner=Müller…", name="foreign")
    ascii_only = {"LC_ALL": "C", "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0", "PYTHONIOENCODING": ""}
    environment = clean_environment() | ascii_only | {"FLEET_URL": served.url, "FLEET_KEY": served.admin_key}

    def printed(line: str) -> str:
        command = [sys.executable, "-m", "fleet.cli.app", *line.split()]
        return subprocess.run(command, env=environment, capture_output=True, timeout=120, check=True).stdout.decode(
            "ascii"
        )

    assert "... and 3 more" in printed(f"instance create x {SMALL} --dry-run")
    assert "M\\u00fcller" in printed("instance show foreign")
    assert json.loads(printed("instance show foreign --json"))["tags"] == {"owner": "Müller…"}

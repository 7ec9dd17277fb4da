"""Storage pools, and requests with data disks, over HTTP and on the command line. No worker runs."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from fleet.ledger.db.database import Database
from fleet.ledger.nodes import samples
from fleet.ledger.records.control_plane import cluster_config
from fleet.model.nodes.sample import SampleIn
from fleet.services.monitoring import node_metrics
from tests.support.api.served import METRICS, As, Fleet, Served, served_on

SMALL = ("--cpus", "1", "--memory", "64M", "--disk", "1")
MEASURED = {"total_gb": 100, "free_gb": 100, "foreign_gb": 0}
POOLS = {"bulk": MEASURED, "fast": MEASURED | {"storage": "nfs-2"}}


@pytest.fixture(scope="module")
def served(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Served]:
    """The pool `bulk` of node c is offline."""
    with served_on(request, tmp_path_factory.mktemp("pools"), workers=1) as running, running.admin() as admin:
        admin.call("PUT", "/admin/config/DISK_OVERCOMMIT_RATIO", {"value": 1}).raise_for_status()
        full = {"bulk": MEASURED | {"foreign_gb": 100}}
        for name, pools in {"a": POOLS, "b": POOLS, "c": {"bulk": {"offline": "it hangs"}}, "d": full}.items():
            admin.post("/nodes", {"name": name, "backend": "simulated"}).raise_for_status()
            with closing(Database(running.database_url)) as db:
                samples.publish(db, [SampleIn(name, METRICS | {"storage_pools": pools})], cluster_config.load(db))
        disks = [{"name": "data", "size_gb": 30, "pool": "bulk"}, {"name": "wal", "size_gb": 10, "pool": "fast"}]
        body = {"name": "db", "cpus": 1, "memory_mb": 64, "disk_gb": 1, "data_disks": disks, "placement": {"node": "a"}}
        admin.post("/instances", body).raise_for_status()
        yield running


def test_sums_count_a_shared_pool_once(admin: As, fleet: Fleet) -> None:
    sums = admin.get("/admin/overview").json()["storage_pools"]

    assert sums == {"bulk": {"total": 200, "used": 30}, "fast": {"total": 100, "used": 10}}
    assert "Left in all: 170 GiB in bulk, 90 GiB in fast." in fleet("resources").out


def test_node_shows_its_pools_and_why_one_is_offline(fleet: Fleet) -> None:
    assert "bulk online local 100 0 100 100 fast online nfs-2 90 10 100" in " ".join(
        fleet("node", "show", "b").out.split()
    )
    assert "Pool bulk of c is offline: it hangs" in fleet("node", "show", "c").out
    assert fleet("node", "list").out.count("pool offline") == 1


def test_metric_tells_an_offline_pool_from_a_full_one(served: Served) -> None:
    with closing(Database(served.database_url)) as db:
        lines = b"".join(node_metrics.exposition(db)).decode().splitlines()

    assert 'node_storage_pool_offline{node="c",pool="bulk"} 1.0' in lines
    assert 'node_storage_pool_offline{node="d",pool="bulk"} 0.0' in lines
    assert 'scheduler_capacity_node_used{dimension="pool/bulk",node="a"} 30.0' in lines


def test_tenant_learns_only_the_names(owner: As) -> None:
    listed = [(pool["name"], pool["gets_new_disks"]) for pool in owner.get("/storage-pools").json()["items"]]
    assert listed == [("default", True), ("bulk", False), ("fast", False)]


def test_capacity_counts_data_disks(fleet: Fleet) -> None:
    shown = fleet("capacity", "--shape", "1x64Mx1", "--data-disk", "data,size=40G,pool=bulk").out

    assert shown.startswith("3 more of 1x64Mx1 fit")


def test_quota_on_a_pool_takes_sizes(fleet: Fleet) -> None:
    fleet("namespace", "create", "team")
    claim = fleet("claim", "create", "team", *SMALL, "--expires-in", "1h", "--resource", "pool/bulk=1T", "--json").json

    grown = fleet("claim", "update", "team", claim["uuid"], "--resource", "pool/bulk=+6G", "--json").json

    assert grown["limit_resources"] == {"pool/bulk": 1030}


@pytest.mark.parametrize(
    "entry",
    [
        '"tmp, size=2 GB, snapshot=no"',
        "{name: tmp, size: 2G, snapshot: no}",
        "{name: tmp, size_gb: 2, snapshot: false}",
    ],
)
def test_request_file_takes_the_option_and_the_fields_of_the_api(fleet: Fleet, entry: str) -> None:
    Path("web.yaml").write_text(f"data_disks: [{entry}]\n")

    uuid = fleet("instance", "create", "-f", "web.yaml", *SMALL, "--json").json["uuid"]

    assert "tmp,size=2G,pool=default,snapshot=no\n" in fleet("instance", "show", uuid).out


@pytest.mark.parametrize(
    ("disks", "message"),
    [
        (["100G"], "for example --data-disk data,size=100G"),
        (["data=100G"], "must begin with the disk's name"),
        (["data,100G"], "is not KEY=VALUE"),
        (["data,size=big"], "is not a size"),
        (["data,size=1,size=2"], "size is given twice"),
        (["data,size=1,snapshots=no"], "did you mean"),
        (["data,size=1,snapshot=never"], "must be yes or no"),
        (["data,size=1,pool=bluk"], "no node has a storage pool called bluk; did you mean bulk?"),
        (["root,size=1"], "--data-disk: root is the name of the root disk"),
        (["data,size=1"] * 2, "--data-disk: the name data is used twice"),
        ([f"d{number},size=1" for number in range(9)], "at most 8 data disks"),
    ],
)
def test_mistyped_disk_is_refused(fleet: Fleet, disks: list[str], message: str) -> None:
    ended = fleet("instance", "create", "web", *SMALL, *(f"--data-disk={disk}" for disk in disks))

    assert ended.code != 0
    assert message in ended.err

"""Each later feature prevents the rollback until its remedy is applied. Release 0.3.0 then works on the ledger."""

import json
import subprocess

import pytest

from fleet.ledger.checks.rollback import blockers
from fleet.ledger.db import migrate
from tests.compat.installation import FOURTH, NODES, Installation, from_releases
from tests.support.api.served import clean_environment
from tests.support.ledger.fleet_setup import rows
from tests.support.programs.releases import TODAY
from tests.support.rigs.api_load import wait_for
from tests.support.rigs.rig import WAIT_SECONDS_MAX

pytestmark = [pytest.mark.system, pytest.mark.timeout(900)]

RBD_POOL = {"storage": "ceph", "total_gb": 99, "free_gb": 99, "foreign_gb": 0, "identity": "fsid/1/id"}
RANGE = {"subnet": "192.0.2.0/24", "range": "192.0.2.10-192.0.2.20"}
SMALL = {"cpus": 1, "memory_mb": 256, "disk_gb": 1}
HISTORY = {"stored moves of disks", "stored rescues"}


def in_use(fleet: Installation) -> set[str]:
    return {blocker.feature for blocker in blockers(fleet.rig.db, FOURTH.revision)} - HISTORY


def ctl(fleet: Installation, command: str) -> tuple[int, set[str]]:
    """Return the exit code and the listed features."""
    done = subprocess.run(
        TODAY.cli("--json", "ctl", command, FOURTH.revision),
        env=clean_environment() | fleet.rig.environment,
        stdout=subprocess.PIPE,
        timeout=WAIT_SECONDS_MAX,
        check=False,
    )
    return done.returncode, {item["feature"] for item in json.loads(done.stdout)["items"]}


def use_and_leave_rbd(fleet: Installation) -> None:
    """The nodes are simulated, so the test sends the samples that a node with Ceph would send."""
    for name in ("resources", *NODES):
        fleet.stop(name)
    fleet.daemons["all nodes"] = fleet.rig.start_worker()  # a node's own worker would look for the real pool
    for number, node in enumerate(NODES, 1):
        fleet.rig.publish(node, storage_pools={"vms": {**RBD_POOL, "client_addresses": [f"192.0.2.{number}"]}})
    fleet.call("PUT", "/admin/config/NEW_DISKS_POOL", value="vms")
    fleet.create("in-ceph", "n1", pool="vms", data_disks=[{"name": "data", "size_gb": 1, "pool": "vms"}])
    fleet.create("only-root", "n1", pool="vms")
    fleet.finish("POST", "/instances/only-root/snapshots", name="from-ceph")
    fleet.finish("DELETE", "/instances/only-root")
    assert in_use(fleet) == {"a node with an RBD pool", "a root disk outside the pool default", "a pool for new disks"}

    fleet.call("PUT", "/admin/config/NEW_DISKS_POOL", value="default")
    for disk in ("root", "data"):
        fleet.finish("POST", f"/instances/in-ceph/disks/{disk}/move", pool="default")
    assert in_use(fleet) == {"a node with an RBD pool"}
    fleet.stop("all nodes")
    fleet.restart("resources", *NODES)
    wait_for(fleet.rig, lambda: not in_use(fleet), what="the nodes report no RBD pool")


def use_and_leave_restricted_network(fleet: Installation) -> None:
    fleet.call("POST", "/networks", name="own", node_network="lan", namespaces=["shop"], **RANGE)
    assert in_use(fleet) == {"a cluster network, or a node with closed networks"}
    uuid = fleet.create("addressed", "n1", namespace="shop", networks=["own"])
    assert "automatic addresses, filters or changed networks" in in_use(fleet)
    assert fleet.api.client().create("outsider", networks=["own"]).status == 403

    fleet.finish("POST", f"/instances/{uuid}/snapshots", name="of-addressed")
    fleet.finish("DELETE", f"/instances/{uuid}")
    fleet.call("DELETE", "/networks/own")


def use_and_leave_quota(fleet: Installation) -> None:
    fleet.call("PUT", "/auth/namespaces/shop/quota", limit_instances=2)
    fleet.call(
        "POST", "/instances/batch", instance={"name": "web", "namespace": "shop", **SMALL}, count=2, apart="node"
    )
    assert fleet.api.client().create("third", namespace="shop").code == "quota_exceeded"
    assert ctl(fleet, "prepare-rollback") == (1, {"a quota", "stored moves of disks"})

    fleet.call("DELETE", "/auth/namespaces/shop/quota")


def use_and_leave_guest_options(fleet: Installation) -> None:
    file = fleet.rig.folder / "tools.raw"
    file.write_bytes((bytes(510) + b"\x55\xaa").ljust(2**20, b"\0"))
    fleet.call("POST", "/images", name="tools", path=str(file))
    fleet.call("PATCH", "/auth/namespaces/shop/ceilings", disk_iops=100)
    fleet.create("limited", "n1", disk_rate_mb=10, shutdown_seconds=300)
    fleet.finish("POST", "/instances/limited/stop")
    fleet.finish("POST", "/instances/limited/rescue", image="tools")
    assert in_use(fleet) == {"ceilings on rates", "rate limits", "a shutdown timeout", "a rescue"}

    fleet.call("PATCH", "/auth/namespaces/shop/ceilings", disk_iops=0)
    fleet.finish("POST", "/instances/limited/stop")
    fleet.call("PATCH", "/instances/limited", disk_rate_mb=0, shutdown_seconds=60)
    fleet.finish("POST", "/instances/limited/start")


@from_releases(FOURTH)
def test_rollback_is_refused_until_each_feature_is_given_up(fleet: Installation) -> None:
    rig = fleet.rig
    fleet.add_nodes()
    fleet.call("POST", "/auth/namespaces", name="shop")
    migrate.migrate(rig.db)
    fleet.restart("reconciler", "api")

    for step in (use_and_leave_rbd, use_and_leave_restricted_network, use_and_leave_quota, use_and_leave_guest_options):
        step(fleet)
        assert in_use(fleet) == set()
    assert ctl(fleet, "check-rollback") == (1, HISTORY)
    assert ctl(fleet, "prepare-rollback") == (0, set())

    fleet.roll_back()

    assert fleet.failing_reads() == []
    fleet.create("addressed", "n1", namespace="shop", snapshot="of-addressed", networks=["lan"])
    fleet.create("only-root", "n1", snapshot="from-ceph")
    for name in ("in-ceph", "only-root", "addressed", "limited"):
        fleet.finish("POST", f"/instances/{name}/migrate", node="n2")
        fleet.finish("POST", f"/instances/{name}/resize", disk_gb=2)
        fleet.assert_all_run_on("n2", fleet.call("GET", f"/instances/{name}")["uuid"])
    fleet.finish("DELETE", "/instances/web-1")
    fleet.stop("reconciler")
    assert json.loads(fleet.run_old("daemons.reconciler", "--once"))["corrections"] == []
    assert rows(rig.db, "SELECT kind, error FROM operations WHERE state <> 'done'") == []
    assert rig.differences() == []
    assert all(process.poll() is None for process in fleet.daemons.values()), rig.logs()

"""A node's real daemons, libvirtd and guest, while the kernel blocks every call on INSTANCES_PATH or a pool."""

import os
import signal
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest

from fleet.config.shell_file import write_shell_file
from fleet.ledger.records import events
from fleet.model.access.actor import FLEET
from fleet.model.lifecycle import OperationKind
from fleet.model.request import InstanceRequest
from fleet.model.storage.storage_pools import PoolSample, pools_in
from fleet.services.audit import domain_audit
from fleet.services.inventory import nodes
from fleet.services.operations.creation.create import create_instance
from fleet.services.operations.deletion.delete import delete_instance
from fleet.services.operations.power.power import change_power
from fleet.services.scheduling.place import Refusal
from fleet.trial.control_plane import command_path
from fleet.trial.embedded_hosts import machine
from fleet.trial.embedded_hosts.nodes import DAEMONS, SETTINGS, make_pool
from tests.hypervisor.conftest import LibvirtHost
from tests.hypervisor.hanging_mount import DEVICE, hanging
from tests.servers import HOST, wait_until
from tests.support.rigs.api_load import Api
from tests.support.rigs.rig import WAIT_SECONDS_MAX, Rig

pytestmark = [
    pytest.mark.system,
    pytest.mark.skipif(not os.access(DEVICE, os.R_OK | os.W_OK), reason=f"this user cannot open {DEVICE}"),
]


@pytest.fixture
def rig(hosts_folder: Path, mariadb_url: str, redis_url: str) -> Iterator[Rig]:
    (hosts_folder / "rig").mkdir()
    made = Rig(hosts_folder / "rig", mariadb_url, redis_url, node_count=1, backend="libvirt")
    yield made
    made.close()


@pytest.fixture
def node_access(rig: Rig) -> dict[str, str]:
    """The settings with which the node's daemons reach the rig's API."""
    token_file = rig.folder / "n1.token"
    token_file.touch(0o600)
    with closing(Api(rig)) as api:
        token_file.write_text(api.client().call("POST", "/nodes/n1/token").body["token"])
    return {"API_URL": f"http://{HOST}:{api.port}", "NODE_TOKEN_FILE": str(token_file)}


@pytest.fixture
def host(rig: Rig, node_access: dict[str, str], host_packages: Path, hosts_folder: Path) -> Iterator[LibvirtHost]:
    settings = {name.removeprefix("FLEET_"): value for name, value in rig.environment.items()} | node_access
    settings |= {**SETTINGS, "NODE_NAME": "n1", "NODE_STORAGE": "nfs", "LIBVIRT_URI": machine.uri("n1")}
    make_pool("bulk", rig.folder / "bulk")
    settings["NODE_STORAGE_POOLS"] = f"bulk={rig.folder}/bulk"
    config = rig.folder / "node-config"
    write_shell_file(config, settings)
    services = {rig.folder / f"{name}.log": [str(command_path(name)), "--config", str(config)] for name in DAEMONS}
    made = LibvirtHost(host_packages, hosts_folder / "n1", services)
    yield made
    made.stop()


@pytest.mark.soak
def test_node_stays_active_takes_no_guest_loses_no_disk_and_recovers(rig: Rig, host: LibvirtHost) -> None:
    def eventually(condition: Callable[[], object], what: str) -> None:
        wait_until(lambda: rig.sweep() and condition(), seconds=WAIT_SECONDS_MAX, what=what)

    def node() -> nodes.NodeView:
        return nodes.get(rig.db, "n1")

    eventually(lambda: node().worker and "storage" in node().metrics, "the node's first reports")
    guest = rig.create(memory_mb=64)
    eventually(lambda: rig.instance(guest.uuid).state == "running", "the guest runs")
    problem = f"storage nfs at {rig.instances_folder} does not answer"

    with hanging(rig.instances_folder, host.pids()["init"]):
        eventually(lambda: node().metrics.get("storage_offline") == problem, "the sample names the storage")
        limit_gb = node().row.limits.disk_gb
        rig.context.views.refresh()
        request = {"name": "new", "cpus": 1, "memory_mb": 64, "disk_gb": 1, "placement": {"node": "n1"}}
        refusal = create_instance(rig.context, "system", InstanceRequest.model_validate(request), by=FLEET)
        assert isinstance(refusal, Refusal)
        assert f"storage_offline ({problem})" in refusal.detail

        for name in DAEMONS:  # the host starts them again
            os.kill(host.pids()[name], signal.SIGKILL)
        change_power(rig.context, guest.uuid, None, OperationKind.STOP, force=True, by=FLEET)
        eventually(lambda: rig.instance(guest.uuid).state == "stopped", "the forced stop")
        eventually(lambda: node().metrics.get("domains_shut_off") == 1, "a sample of the new daemon")
        assert domain_audit.audit(rig.context).differences == []

        delete = delete_instance(rig.context, guest.uuid, None, by=FLEET).operation_id
        eventually(lambda: rig.operation(delete).lease_number > 1, "the delete is tried again")
        assert rig.operation(delete).error == "waits for its node's storage: storage nfs is offline"
        assert (rig.instances_folder / guest.uuid / "disk.raw").exists()
        row = node().row
        assert (node().state, row.limits.disk_gb, row.used.disk_gb) == ("active", limit_gb, 1)
        assert limit_gb > 0

    eventually(lambda: rig.instance(guest.uuid).state == "deleted", "the delete")
    eventually(lambda: "storage_offline" not in node().metrics, "the node's recovery")
    assert (rig.operation(delete).attempts, rig.differences()) == (1, [])
    assert not (rig.instances_folder / guest.uuid).exists()
    messages = [event.message for event in events.listing(rig.db, "node", "n1")]
    assert (messages.count("node storage online"), messages.count("node state changed")) == (1, 1)


def test_hanging_pool_stalls_only_its_own_guests(rig: Rig, host: LibvirtHost) -> None:
    def eventually(condition: Callable[[], object], what: str) -> None:
        wait_until(lambda: rig.sweep() and condition(), seconds=WAIT_SECONDS_MAX, what=what)

    def pool() -> PoolSample:
        return pools_in(nodes.get(rig.db, "n1").metrics).get("bulk", PoolSample())

    eventually(lambda: nodes.get(rig.db, "n1").worker and pool().total_gb, "the node's first reports")
    rig.context.views.refresh()
    guest = rig.create("db", memory_mb=64, data_disks=[{"name": "data", "size_gb": 1, "pool": "bulk"}])
    eventually(lambda: rig.instance(guest.uuid).state == "running", "the guest runs")
    disk = rig.folder / "bulk" / guest.uuid / "data.data.qcow2"

    with hanging(rig.folder / "bulk", host.pids()["init"]):
        for name in DAEMONS:  # the host starts them again
            os.kill(host.pids()[name], signal.SIGKILL)
        eventually(lambda: "does not answer" in pool().offline, "the sample names the pool")
        change_power(rig.context, guest.uuid, None, OperationKind.STOP, force=True, by=FLEET)
        eventually(lambda: rig.instance(guest.uuid).state == "stopped", "the forced stop")
        delete = delete_instance(rig.context, guest.uuid, None, by=FLEET).operation_id
        plain = rig.create("web", memory_mb=64)
        eventually(lambda: rig.instance(plain.uuid).state == "running", "a plain guest runs")
        why = "waits for its node's storage: pool bulk is offline"
        eventually(lambda: rig.operation(delete).error == why, "the delete waits")
        assert domain_audit.audit(rig.context).differences == []
        assert nodes.get(rig.db, "n1").state == "active"
        assert disk.exists()

    eventually(lambda: rig.instance(guest.uuid).state == "deleted", "the delete")
    assert not disk.parent.exists()
    assert rig.differences() == []

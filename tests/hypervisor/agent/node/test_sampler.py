"""What `sf-resources` publishes of a host with a real libvirtd."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import psutil
import pytest

from fleet.ledger.db.database import Database
from fleet.ledger.nodes import node_registry
from fleet.ledger.nodes.node_registry import NodeView
from fleet.ledger.records import events
from fleet.trial.control_plane import command_path
from fleet.trial.embedded_hosts import machine
from tests.hypervisor.conftest import LibvirtHost
from tests.servers import wait_until
from tests.support.api.served import Served
from tests.support.ledger import fleet_setup
from tests.support.services.placement_setup import context, created, node

pytestmark = pytest.mark.system

# No kernel and started paused, so it uses no CPU time.
GUEST = """
<domain type='qemu'>
  <name>{uuid}</name><uuid>{uuid}</uuid><memory unit='MiB'>{memory_mb}</memory><vcpu>3</vcpu>
  <metadata><fleet:instance xmlns:fleet='urn:fleet:instance' uuid='{owner}' name='web' disk_gb='1'/></metadata>
  <os><type arch='x86_64' machine='pc'>hvm</type></os>
</domain>
"""
FOREIGN = "6b7e0000-0000-4000-8000-000000000002"


@pytest.fixture
def api(hosts_folder: Path, redis_url: str) -> Iterator[Served]:
    folder = Path(tempfile.mkdtemp(prefix="api-", dir=hosts_folder))  # the hosts can read the node's token there
    with Served(folder, f"sqlite:///{folder}/ledger.db", redis_url, workers=1) as served:
        yield served


@pytest.fixture
def database(api: Served) -> Iterator[Database]:
    with closing(Database(api.database_url)) as database:
        yield database


def daemon(api: Served, host_name: str, folder: Path) -> list[str | Path]:
    """Configure a node that owns half of this machine, and return the command that measures it."""
    settings = {
        **api.node_access("n1"),
        "NODE_NAME": "n1",
        "NODE_SHARE": "0.5",
        "NODE_NETWORKS": "default=user",
        "LIBVIRT_URI": machine.uri(host_name),
        "INSTANCES_PATH": folder,
        "BLOBS_PATH": folder,
    }
    (folder / "config").write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
    return [command_path("sf-resources"), "--config", folder / "config"]


def measured(database: Database) -> NodeView:
    found = node_registry.get(database, "n1")
    assert found is not None
    return found


def test_sample_has_libvirts_figures_and_nodes_share_of_machine(
    libvirt_host: LibvirtHost, api: Served, database: Database, hosts_folder: Path
) -> None:
    ctx = context(database)
    node(database, ctx, "n1")
    own = created(ctx).uuid
    for uuid, memory_mb in ((own, 32), (FOREIGN, 16)):
        # The foreign domain is a copy, including the metadata.
        xml = GUEST.format(uuid=uuid, owner=own, memory_mb=memory_mb)
        (hosts_folder / "guest.xml").write_text(xml)
        libvirt_host.run(["virsh", "create", "--paused", hosts_folder / "guest.xml"])
    try:
        libvirt_host.run([*daemon(api, libvirt_host.state.name, hosts_folder), "--once"], timeout=120)
    finally:
        for uuid in (own, FOREIGN):
            libvirt_host.run(["virsh", "destroy", uuid])

    metrics = measured(database).metrics
    assert metrics["cpu_max_per_instance"] > 8
    assert (metrics["cpu_total_instance_vcpus"], metrics["memory_total_instance_actual"]) == (3, 32)
    assert (metrics["cpu_foreign_vcpus"], metrics["memory_foreign_mb"]) == (3, 16)
    assert metrics["memory_max"] == psutil.virtual_memory().total // 2**21
    assert metrics["guests_without_page_reporting"] == [{"uuid": own, "name": "web"}]
    [usage] = [event.payload for event in events.listing(database, "instance", own) if event.message == "usage"]
    assert usage["actual kb"] == 32 * 1024
    assert usage["rss kb"] > 1024


def test_figures_are_unknown_until_daemon_reconnects_to_libvirtd(
    host_packages: Path, api: Served, database: Database, hosts_folder: Path
) -> None:
    fleet_setup.register(database, "n1")
    service = [str(word) for word in daemon(api, "host-b", hosts_folder)]
    host = LibvirtHost(host_packages, hosts_folder / "host-b", {hosts_folder / "daemon.log": service})
    try:
        (hosts_folder / "guest.xml").write_text(GUEST.format(uuid=FOREIGN, owner="", memory_mb=16))
        host.run(["virsh", "create", "--paused", hosts_folder / "guest.xml"])
        wait_until(
            lambda: measured(database).metrics.get("cpu_foreign_vcpus") == 3,
            seconds=120,
            what="a sample with the guest",
        )
        process = host.pids()["sf-resources"]
        with host.libvirtd_down():
            wait_until(lambda: "domains" in measured(database).failed, seconds=60, what="a sample without domains")
            known = measured(database).metrics.keys()
        wait_until(lambda: not measured(database).failed, seconds=60, what="a whole sample")
        assert (measured(database).metrics["cpu_foreign_vcpus"], host.pids()["sf-resources"]) == (3, process)
    finally:
        host.stop()

    assert "memory_max" in known
    assert {"cpu_max_per_instance", "cpu_total_instance_vcpus", "cpu_foreign_vcpus"}.isdisjoint(known)

"""A host dies under a guest on shared storage. All daemons and QEMU are real, and the results come from libvirt."""

import json
import os
import subprocess
from contextlib import ExitStack
from xml.etree import ElementTree as ET

import pytest

from fleet.ledger.records import operations
from fleet.ledger.records.task_state import tasks
from fleet.model.base.units import MIB
from fleet.trial.control_plane import command_path
from tests.faults.cluster import DESTINATION, NODES, SOURCE, Cluster
from tests.faults.scenarios import SMALL
from tests.hypervisor.snapshot_files import write_as_guest
from tests.provision import MARIADB_DUMP, required
from tests.support.rigs.rig import WAIT_SECONDS_MAX

pytestmark = [pytest.mark.system, pytest.mark.timeout(600)]


class Site(Cluster):
    """The guest `uuid` runs on the source, and has filled its second MiB with sevens."""

    lease_seconds = 60  # the tests count launches of QEMU, so a slow worker must not have to repeat an attempt

    def __init__(self, stack, packages):
        super().__init__(stack, [], packages)
        self.storage = "nfs"
        self.publish()
        self.request("POST", f"/nodes/{DESTINATION}/cordon")
        self.uuid = self.request("POST", "/instances", {"name": "guest", **SMALL})["uuid"]
        self.request("POST", f"/nodes/{DESTINATION}/uncordon")
        self.await_work()
        self.write(SOURCE, 7)
        self.publish()

    def node_settings(self):
        shared = self.folder / "shared"
        shared.mkdir(exist_ok=True)
        return {"INSTANCES_PATH": shared, "NODE_STORAGE": "nfs"}

    def await_work(self):
        """Wait for the tasks, and for the operations of the hosts that are on."""

        def is_idle():
            self.sweep()
            is_on = {name: host.process.poll() is None for name, host in self.hosts.items()}
            has_work = any(is_on[operation.node] for operation in operations.all_open(self.rig.db, self.uuid))
            return not has_work and not tasks.activity(self.rig.db)

        self.wait(is_idle, "the work ends")

    def evacuate(self):
        self.request("POST", f"/nodes/{SOURCE}/evacuate", {"fenced": True})
        self.await_work()
        [task] = tasks.listing(self.rig.db, 1)
        assert task.state == "done", task

    def ctl(self, *arguments):
        """Run `fleet ctl`, which must succeed."""
        dump = required(MARIADB_DUMP)
        environment = {**os.environ, **dump.environment(), **self.rig.environment}
        environment["PATH"] = f"{dump.path.parent}{os.pathsep}{environment['PATH']}"
        command = [command_path("fleet"), "--json", "ctl", *map(str, arguments)]
        done = subprocess.run(
            command, env=environment, capture_output=True, text=True, timeout=WAIT_SECONDS_MAX, check=False
        )
        assert done.returncode == 0, (arguments, done.stdout, done.stderr)
        return json.loads(done.stdout)

    def write(self, node, byte):
        write_as_guest(self.rig.driver(node), self.uuid, f"write -P {byte} 1M 1M")

    def written(self, node):
        """Return the bytes that occur in the second MiB of the disk that the node's QEMU has open."""
        with self.domain(node, self.uuid) as domain:
            assert domain.state()[0] == self.libvirt.VIR_DOMAIN_RUNNING
            disk = ET.fromstring(domain.XMLDesc()).find("devices/disk[@device='disk']/source").get("file")
        copy = self.folder / "copy"
        self.hosts[node].run(["qemu-img", "dd", "-U", f"if={disk}", f"of={copy}", "bs=1M", "count=2"])
        return set(copy.read_bytes()[MIB:])

    def qemu_pids(self):
        return {node: [process.pid for process in self.processes(node, "qemu")] for node in NODES}

    def launches(self, node):
        """Count each QEMU that libvirt has ever launched on a host, however briefly it ran."""
        logs = (self.folder / node / "cache/libvirt/qemu/log").glob("*.log")
        return sum(log.read_text().count(": starting up libvirt version") for log in logs)

    def domains(self, node):
        return self.hosts[node].run(["virsh", "list", "--all", "--uuid"]).stdout.split()

    def where(self):
        instance = self.rig.instance(self.uuid)
        return instance.state, instance.node


@pytest.fixture
def site(host_packages):
    with ExitStack() as stack:
        site = Site(stack, host_packages)
        yield site
        print(site.rig.logs())


def test_old_host_launches_no_second_qemu_after_a_restore_of_the_ledger(site):
    site.ctl("backup", site.folder / "backups")
    [archive] = (site.folder / "backups").iterdir()
    site.lose(SOURCE)
    site.evacuate()
    site.write(DESTINATION, 8)
    [qemu] = site.processes(DESTINATION, "qemu")
    only_on_destination = {SOURCE: [], DESTINATION: [qemu.pid]}
    with site.down("api"), site.down("reconciler"):
        site.ctl("load-backup", archive, "--daemons-stopped")
    assert site.where() == ("running", SOURCE)

    site.revive(SOURCE)
    site.wait(lambda: operations.listing(site.rig.db, 1, instance=site.uuid)[0].kind == "start", "the old host's start")
    site.await_work()

    [start] = operations.listing(site.rig.db, 1, instance=site.uuid)
    assert (start.node, start.state) == (SOURCE, "failed")
    assert f"node {DESTINATION} has a newer copy" in start.error
    assert "fleet ctl rebuild-ledger" in start.error
    assert (site.domains(SOURCE), site.qemu_pids()) == ([site.uuid], only_on_destination)

    site.ctl("rebuild-ledger")
    site.ctl("audit-domains", "--node", SOURCE, "--delete", site.uuid)
    site.await_work()

    site.ctl("audit-domains")
    assert (site.where(), site.rig.differences()) == (("running", DESTINATION), [])
    assert (site.domains(SOURCE), site.qemu_pids()) == ([], only_on_destination)
    assert (site.launches(SOURCE), site.launches(DESTINATION)) == (1, 1)
    assert site.written(DESTINATION) == {8}


def test_guest_of_a_removed_node_runs_on_the_other_host_with_its_data(site):
    site.lose(SOURCE)
    site.request("DELETE", f"/nodes/{SOURCE}?lost=true")
    assert (site.where(), site.rig.charges(site.uuid)) == (("lost", SOURCE), [])
    assert site.domains(DESTINATION) == []

    site.evacuate()
    site.request("DELETE", f"/nodes/{SOURCE}?lost=true")
    site.await_work()

    assert (site.where(), site.rig.differences()) == (("running", DESTINATION), [])
    assert site.written(DESTINATION) == {7}
    assert (site.launches(SOURCE), site.launches(DESTINATION)) == (1, 1)

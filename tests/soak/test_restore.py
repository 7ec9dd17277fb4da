"""The pages on backup, restore and database loss, with guests on QEMU and workers that have only node credentials."""

import json
import os
import subprocess
from contextlib import ExitStack, closing

import pytest

from fleet.config.shell_file import write_shell_file
from fleet.ledger.records.control_plane import cluster_config
from fleet.model.access.actor import FLEET
from fleet.release import RELEASE
from fleet.trial.control_plane import command_path
from fleet.trial.embedded_hosts import machine
from tests.faults.cluster import IMAGE, NODES, SETTINGS, Cluster
from tests.faults.invariants import await_agreement
from tests.faults.scenarios import SMALL, Resize
from tests.hypervisor.conftest import LibvirtHost
from tests.servers import HOST
from tests.soak.runbooks import add_account, blocks, restore_by_hand, shell, sql
from tests.support.ledger.fleet_setup import rows
from tests.support.rigs.api_load import Api, Client
from tests.support.rigs.rig import WAIT_SECONDS_MAX

HELD = "worker_before_hypervisor_receive"
GUESTS = """
    SELECT i.name, i.uuid, i.state, i.cpus, i.memory_mb, i.disk_gb, n.name AS node
    FROM instances i JOIN nodes n ON n.id = i.node_id WHERE i.state <> 'deleted' ORDER BY i.name
"""


class RunbookCluster(Cluster):
    """Runs a page's commands. Two methods stand in for Ansible, because embedded hosts have no SSH and no systemd."""

    def __init__(self, stack, packages):
        super().__init__(stack, [HELD], packages)
        self.stack, self.database = stack, self.rig.db.url.database
        add_account(self.mariadb, "sf_backup", f"SELECT ON {self.database}.*")

    def start(self, name):
        if name not in NODES:
            super().start(name)
            return
        state = self.folder / name
        (state / "guests").mkdir(parents=True, exist_ok=True)
        token, config = state / "token", state / "config"
        with closing(Client(self.api.port, token.read_text() if token.exists() else "")) as node:
            if node.call("POST", f"/nodes/{name}/calls/guests.list@{RELEASE}", {"node": name}).status != 200:
                token.write_text(self.request("POST", f"/nodes/{name}/token")["token"])
        settings = {
            "NODE_NAME": name,
            "NODE_NETWORKS": "default=user",
            "NODE_RAM_RESERVATION_GB": "0",
            "NODE_DISK_RESERVATION_GB": "0",
            "LIBVIRT_URI": machine.uri(name),
            "NODE_MIGRATION_URI": machine.uri(name),
            "API_URL": f"http://{HOST}:{self.api.port}",
            "REDIS_URL": self.rig.redis_url.replace("//", f"//{name}:hush@"),
            "NODE_TOKEN_FILE": str(token),
            "INSTANCES_PATH": str(state / "guests"),
            "BLOBS_PATH": str(state),
        }
        if name == NODES[0]:
            for user, rules in self.fleet("ctl redis-acl").items():
                self.rig.client.execute_command("ACL", "SETUSER", user, "reset", "on", ">hush", *rules.split())
        write_shell_file(config, settings)
        if name not in self.hosts:
            script = f"until [ -s {config} ]; do sleep 1; done; exec {command_path('sf-worker')} --config {config}"
            worker = ["env", f"FLEET_FAULTS={HELD}:pause", f"FLEET_FAULT_DIR={self.rig.markers}", "sh", "-c", script]
            self.hosts[name] = LibvirtHost(self._packages, state, {self.folder / f"{name}-worker.log": worker})

    def stop_daemons(self):
        for name in self.daemons:
            self._stop(name)
        for name in NODES:
            (self.folder / name / "config").unlink()
            self.kill(name, "sf-worker")

    def play_site(self):
        self.fleet("ctl migrate-db")
        for key, value in SETTINGS.items():
            cluster_config.store(self.rig.db, key, value, by=FLEET)
        self.start("reconciler")
        self.api = self.stack.enter_context(closing(Api(self.rig)))
        self.client, self.daemons["api"] = self.api.client(), self.api.process
        if not self.rig.node_ids:
            for name in reversed(NODES):  # each gets the other's former id
                self.request("POST", "/nodes", {"name": name, "backend": "libvirt"})
        for name in NODES:
            self.start(name)
        self.rig.publish()
        self._await_workers()
        self.wait(lambda: len(self.rig.client.pubsub_channels()) == len(NODES), "the workers take questions")

    def fleet(self, arguments, status=0):
        command, environment = [command_path("fleet"), "--json", *arguments.split()], os.environ | self.rig.environment
        done = subprocess.run(command, env=environment, capture_output=True, timeout=WAIT_SECONDS_MAX, check=False)
        assert done.returncode == status, (arguments, done.stdout, done.stderr)
        return json.loads(done.stdout)

    def follow(self, *steps):
        for line in "".join(steps).splitlines():
            if line.startswith("ansible-playbook "):
                self.play_site()
            elif line.startswith("ansible "):
                self.stop_daemons()
            elif line.startswith("fleet "):
                print(line, self.fleet(line.removeprefix("fleet ")))
            else:
                shell(self.mariadb, line)

    def do(self, method, path, **body):
        answer = self.request(method, path, body or None)
        await_agreement(self)
        return answer

    def create(self, name, **fields):
        return "/instances/" + self.do("POST", "/instances", name=name, **(SMALL | fields))["uuid"]

    def guests(self):
        return rows(self.rig.db, GUESTS), {one.pid for name in NODES for one in self.processes(name, "qemu")}


def back_up_during_drain(site):
    """Return a guest that the backup shows on its way to n2."""
    site.do("POST", "/nodes/n2/cordon")
    moved = site.create("moved", **Resize.fields)
    site.do("POST", "/nodes/n2/uncordon")
    deleted = site.create("deleted", placement={"node": "n2"})
    reached = site.hold(HELD)
    site.request("POST", "/nodes/n1/drain", {})
    site.wait(reached, "the drain begins its move")
    [backup] = blocks("restore-by-hand.md", "Dump by hand")
    shell(site.mariadb, backup.replace("--databases fleet", f"--databases {site.database}"))
    site.release(HELD)
    await_agreement(site)
    site.do("POST", "/nodes/n1/uncordon")
    site.do("DELETE", deleted)
    return moved


@pytest.mark.timeout(1500)
def test_guests_survive_restore_and_database_loss(host_packages):
    with ExitStack() as stack:
        site = RunbookCluster(stack, host_packages)
        stack.push(lambda error, *_: error and print(site.rig.logs()))
        moved = back_up_during_drain(site)
        site.do("POST", f"{moved}/resize", cpus=2, disk_gb=2)
        site.create("new", placement={"node": "n1"})
        (site.folder / "n1/token").write_text(site.request("POST", "/nodes/n1/token")["token"])
        before = site.guests()

        site.follow(*restore_by_hand())
        [gone] = site.fleet("ctl audit-domains", status=1)["items"]
        assert (gone["name"], gone["difference"]) == ("deleted", "no_domain")
        site.do("DELETE", f"/instances/{gone['uuid']}")
        assert site.guests() == before

        site.mariadb.drop_database(site.database)
        sql(site.mariadb, f"CREATE DATABASE {site.database}")
        restart, rebuild = blocks("backup.md", "Rebuild without a backup")
        site.follow(restart)
        site.request("POST", "/images", {"name": IMAGE, "path": str(site.folder / IMAGE)})
        site.follow(rebuild)
        site.fleet("ctl audit-domains")
        assert site.guests() == before

        site.do("POST", f"{moved}/migrate", node="n1")
        assert site.request("GET", moved)["node"] == "n1"

"""docs/operator/ceph.md on container hosts, each with its own address towards a real Ceph."""

import contextlib
import json
import re
import shlex
import shutil
import textwrap

import pytest
import yaml

from tests.deploy import images
from tests.deploy.container_hosts import SHARED_FOLDER, boot, has_room, qemu_pids
from tests.deploy.roots import REPOSITORY
from tests.deploy.site import wait_until
from tests.deploy.site_ceph import ceph_of, client_packages
from tests.soak.runbooks import blocks
from tests.support.guests.numbered_blocks import NumberedBlocks
from tests.support.guests.ssh_guest import SSH_OPTIONS

pytestmark = pytest.mark.timeout(3600)

PAGE = "ceph.md"
YAML_BLOCKS = re.findall(r"(?s)```yaml\n(.*?) *```", (REPOSITORY / "docs/operator" / PAGE).read_text())
CEPH_VALUES, NEW_USER = (yaml.safe_load(textwrap.dedent(block)) for block in YAML_BLOCKS)
VALUES = {
    "sf_api_workers": 1,
    "sf_user_id": 64900,
    "sf_settle_seconds": 0,
    "sf_node_networks": "default=user",  # the test logs in through a forwarded port
    "sf_node_ram_reservation_gb": 0.25,
    "sf_node_cpu_reservation_threads": 0,
    "sf_node_disk_reservation_gb": 0,
    "sf_cluster_config": {"SCHEDULER_TARGET_LOAD": 0, "CPU_MODEL": "qemu64"},
    "sf_node_storage_pools": {"nfs": f"{SHARED_FOLDER}@nfs-1"},
    "sf_pools_on_any_file_system": ["nfs"],
}
GUEST = "--image tiny --memory 128M --disk 1G --ssh-key /root/.ssh/authorized_keys"
DISKS = {"root": "disk", "data": "data.data"}  # with the ends of their images' names
CONFIGURATION = "find /etc/sf /etc/ceph /etc/libvirt/secrets -type f | sort | xargs sha256sum"
# Keeps the daemon's mounts, ids and groups.
READ_AS = """
pid=$(systemctl show --value --property=MainPID {daemon})
groups=$(sed -n 's/^Groups://p' /proc/$pid/status | xargs | tr ' ' ,)
nsenter --target=$pid --mount setpriv --reuid=sf --regid=sf --groups=$groups wc -c {file} 2>&1 || true
"""


class CephSite:
    """The fleet and its Ceph, with the guest `db`. `outputs` collects all that the operator has seen."""

    def __init__(self, network, ceph):
        self.network = network
        self.ceph = ceph
        self.c1, self.h1, self.h2 = network.hosts.values()
        self.secrets = network.inventory / "secrets"
        self.outputs = []
        self.blocks = NumberedBlocks(self.in_guest, ["data"])

    def as_operator(self, script):
        self.outputs.append(self.c1.run(f". /etc/sf/admin.sh\n{script}"))
        return self.outputs[-1]

    def fleet(self, command):
        return self.as_operator(f"fleet {command}")

    def json(self, command):
        return json.loads(self.fleet(f"--json {command}"))

    def as_ceph_admin(self, script):
        prelude = f"cd {self.secrets}; export PATH={self.ceph.bin}:$PATH CEPH_CONF={self.ceph.admin_config_file}"
        return self.network.run("bash", "-o", "pipefail", "-ec", f"{prelude}\n{script}")

    def set_values(self, values):
        file = self.network.inventory / "group_vars/all.yml"
        file.write_text(yaml.safe_dump(yaml.safe_load(file.read_text()) | values))

    def play(self, playbook, *arguments, succeeds=True):
        done = self.network.play(playbook, "--diff", "-vvv", *arguments)
        self.outputs.append(done.output)
        assert (done.returncode == 0) == succeeds, done.output[-6000:]
        return done

    def wait_for_room(self, host, pool):
        probe = f"instance create probe {GUEST} --node {host.name} --pool {pool}"
        wait_until(lambda: has_room(self.c1, probe), f"{host.name} has room in {pool}", pause_seconds=3)

    def find_guest(self):
        """Wait until the guest answers. Its port is new after each start and each migration."""

        def answers():
            shown = self.json("instance show db")
            self.uuid = shown["uuid"]
            self.host = self.network.hosts[shown["node"]]
            self.other_host = self.h2 if self.host is self.h1 else self.h1
            self.port = shown.get("ports", {}).get("22", "").partition(":")[2]
            return self.port and self.in_guest("hostname", check=False) == "db"

        wait_until(answers, "the guest answers", 600, pause_seconds=3)

    def in_guest(self, script, *, check=True):
        login = ["ssh", *SSH_OPTIONS, "-i", "/root/key", "-p", self.port, "127.0.0.1", script]
        return self.host.run(shlex.join(login), check=check)

    def migrate_while_writing(self):
        for host in (self.h1, self.h2):  # a roll-out can end before the pool is online again
            self.wait_for_room(host, "ceph")
        self.blocks.start(self.blocks.moment())
        self.fleet(f"instance migrate db --to {self.other_host.name} --wait")
        self.find_guest()
        assert self.blocks.stop() == self.blocks.moment()

    def blocklist(self):
        return [line.split()[0] for line in self.ceph.run("ceph", "osd", "blocklist", "ls").splitlines()]

    def digests(self):
        """Of each disk's data, read from Ceph."""
        prefix = f"vms/fleet-{(self.secrets / 'ceph.id').read_text().strip()}.{self.uuid}"
        return {disk: self.as_ceph_admin(f"rbd export-diff {prefix}.{DISKS[disk]} - | sha256sum") for disk in DISKS}


def start_guest_on_shared_folder(site):
    for name in ("vmlinuz", "initramfs"):
        shutil.copy(site.ceph.packages / name, site.c1.path("/root"))
    site.fleet("image add tiny /root/vmlinuz --initrd /root/initramfs")
    site.wait_for_room(site.h1, "nfs")
    site.fleet(f"instance create db {GUEST} --pool nfs --data-disk data,size=1G,pool=nfs --wait")
    site.find_guest()


def prepare_hosts(site):
    for host in site.network.hosts.values():
        shutil.copy(site.network.folder / "key", host.path("/root"))
        host.offer(client_packages(host.release))


def connect_cluster(site):
    prepare, apply = blocks(PAGE, "Connect the cluster")
    roll_out, check = apply.replace("INVENTORY", f"{site.network.inventory}/hosts.yml").splitlines()
    site.as_ceph_admin(prepare)
    site.set_values(CEPH_VALUES)
    site.outputs.append(site.network.run("sh", "-c", f"{roll_out} --diff -vvv"))
    report = site.network.run("sh", "-c", check, check=False)
    site.outputs.append(report)
    # Container hosts have no /dev/kvm.
    assert re.findall(r"(?m)^failed +(\w+)", report) == ["kvm", "kvm"], report


def move_running_guest(site):
    site.wait_for_room(site.host, "ceph")
    before = qemu_pids(site.host)
    site.blocks.start()
    for step in blocks(PAGE, "Move running guests from NFS"):
        site.as_operator(step)
    assert site.blocks.stop() == site.blocks.moment()
    assert qemu_pids(site.host) == before
    assert site.host.run(f"find {SHARED_FOLDER} -type f -path '*{site.uuid}*'") == ""


@pytest.fixture(scope="module")
def site():
    """The guest has started before the hosts knew of Ceph. Each test leaves it running."""
    with boot() as network, ceph_of(network, in_memory=True) as ceph:
        site = CephSite(network, ceph)
        prepare_hosts(site)
        network.write_inventory(sf_fleet_wheel=str(images.build_wheel(network.folder)), **VALUES)
        site.play("site.yml")
        for host in network.hosts.values():
            assert host.run("ls -d /etc/ceph /etc/sf/ceph* || grep CEPH /etc/sf/config", check=False) == ""
        start_guest_on_shared_folder(site)
        connect_cluster(site)
        move_running_guest(site)
        yield site
        assert_no_key_was_shown(site)


def assert_no_key_was_shown(site):
    keys = re.findall(r"key: (\S+)", site.ceph.run("ceph", "auth", "ls"))
    keys.append(site.ceph.key_file.read_text())  # its user may have been replaced
    for command in ("node show h1", "node events h1", "node events h2", "instance events db", "operation list"):
        site.json(command)
    texts = {"answers": "\n".join(site.outputs), "ledger": site.c1.run("mariadb-dump fleet | cat -v")}
    for host in site.network.hosts.values():
        files = "find /var/log /var/lib/redis /run/libvirt /etc/ceph -type f ! -name '*.journal' -exec cat {} +"
        texts[host.name] = host.run(f"(journalctl --output=export; ps axeww; {files}) | cat -v")
    assert [name for name, text in texts.items() if any(key in text for key in keys)] == []


def test_only_the_reconciler_can_read_the_key_of_the_blocklist(site):
    file = "/etc/sf/ceph-blocklist.key"

    assert site.c1.run(READ_AS.format(daemon="sf-reconciler", file=file)) == f"40 {file}"
    assert "Permission denied" in site.c1.run(READ_AS.format(daemon="sf-api", file=file))
    assert "Permission denied" in site.c1.run(f"runuser -u sf -- cat {file} 2>&1", check=False)
    assert site.h1.run("grep -rlFf - /etc", stdin=site.ceph.blocklist_key_file.read_text(), check=False) == ""


def change_disks_from_old_qemu(site, *, with_blocklist):
    """Freeze, evacuate and thaw the guest's host. Return the disks that its QEMU then changes."""
    dead = site.host
    site.blocks.start(site.blocks.moment())
    written = site.blocks.written()
    # A returned worker would destroy the old QEMU before it tries to write.
    dead.run("systemctl stop sf-worker sf-resources")
    with dead.frozen():
        site.fleet(f"node cordon {dead.name}")
        wait_until(lambda: site.json(f"node show {dead.name}")["state"] == "missing", "the node is missing", 300, 10)
        site.fleet(f"node evacuate {dead.name} --fenced --wait")
        assert site.json(f"node show {dead.name}")["block"]["addresses"] == [dead.address]
        site.find_guest()
        assert site.host is not dead
        assert site.blocks.moment() >= written
        site.fleet("instance stop db --wait")

        site.c1.run("systemctl stop sf-reconciler")  # it would put a missing entry back
        for entry in site.blocklist():
            # RBD blocks the holder of a lock that it breaks, but only for an hour.
            if not with_blocklist or not is_of_whole_host(entry):
                kind = ["range"] if entry.startswith("cidr:") else []
                site.ceph.run("ceph", "osd", "blocklist", *kind, "rm", entry.removeprefix("cidr:"))
        before = site.digests()

    # The guest may give up after its first error, so QEMU's monitor also writes to each disk. It waits for the result.
    for number in (0, 2):  # the seed is between them
        write = f'qemu-io -d /machine/peripheral/virtio-disk{number}/virtio-backend "write -P 7 1000M 4k"'
        assert dead.run(f"virsh qemu-monitor-command {site.uuid} --hmp '{write}'") == ""
    after = site.digests()
    return [disk for disk in DISKS if after[disk] != before[disk]]


def is_of_whole_host(entry):
    return entry.endswith((":0/32", ":0/0"))


@contextlib.contextmanager
def returning_to_service(site, host):
    try:
        yield
    finally:
        site.c1.run("systemctl start sf-reconciler")
        host.run("systemctl start sf-resources sf-worker")
    wait_until(lambda: site.json(f"node show {host.name}")["block"] is None, "fleet lifts the block", pause_seconds=5)
    assert qemu_pids(host) == []
    assert list(filter(is_of_whole_host, site.blocklist())) == []
    site.fleet(f"node uncordon {host.name}")
    site.wait_for_room(host, "ceph")
    site.fleet("instance start db --wait")
    site.find_guest()


def test_thawed_host_changes_no_disk_and_returns_to_service(site):
    with returning_to_service(site, site.host):
        assert change_disks_from_old_qemu(site, with_blocklist=True) == []

    site.migrate_while_writing()
    site.fleet("ctl verify-ledger")


def test_guest_runs_on_with_a_new_key_which_a_rollback_keeps(site):
    add_user, remove_user = blocks(PAGE, "Replace a key")
    site.as_ceph_admin(add_user)
    site.set_values(NEW_USER)

    site.play("rollout.yml")
    site.play("rollback.yml")
    site.migrate_while_writing()
    site.as_ceph_admin(remove_user)

    assert '"user":"fleet-2"' in site.host.run("ps axww")
    site.migrate_while_writing()


def test_roll_out_needs_no_ceph_while_its_values_stay(site):
    with site.ceph.frozen("mon"):
        site.host.run("systemctl stop sf-worker sf-resources")  # so that they must start without Ceph
        site.play("rollout.yml", "--limit", site.host.name)

    for host in (site.h1, site.h2):
        site.wait_for_room(host, "ceph")


def refusal(site, values_by_host):
    """Return the output of a roll-out with these values, which must change no host."""
    before = [host.run(CONFIGURATION) for host in site.network.hosts.values()]
    folder = site.network.inventory / "host_vars"
    folder.mkdir()
    try:
        for name, values in values_by_host.items():
            (folder / f"{name}.json").write_text(json.dumps(values))
        site.play("rollout.yml", succeeds=False)
    finally:
        shutil.rmtree(folder)
    assert [host.run(CONFIGURATION) for host in site.network.hosts.values()] == before
    return " ".join(site.outputs[-1].split())


def test_wrong_key_missing_pool_and_silent_monitors_are_refused(site):
    output = refusal(
        site,
        {
            "c1": {"sf_ceph_blocklist_key": site.ceph.key_file.read_text()},
            "h1": {"sf_node_storage_pools": {"ceph": "rbd:absent@ceph-1"}},
            "h2": {"sf_ceph_conf": site.ceph.config_file.read_text().replace(":3300", ":3301")},
        },
    )

    assert re.search(r"c1: cannot use Ceph as \S+ the monitors refuse it", output)
    assert re.search(r"h1: cannot use Ceph as \S+ Ceph has no pool absent", output)
    assert re.search(r"h2: cannot use Ceph as \S+ the monitors of sf_ceph_conf do not answer", output)


def test_missing_capabilities_are_refused(site):
    reader = site.ceph.new_key("reader", mon="profile rbd", osd="profile rbd-read-only pool=vms").read_text()
    writer = site.ceph.new_key("writer", mon="allow r", osd="profile rbd pool=vms").read_text()

    output = refusal(
        site,
        {
            "c1": {"sf_ceph_blocklist_user": "reader", "sf_ceph_blocklist_key": reader},
            "h1": {"sf_ceph_user": "reader", "sf_ceph_key": reader},
            "h2": {"sf_ceph_user": "writer", "sf_ceph_key": writer},
        },
    )

    lacks = re.findall(r"(\w+): cannot use Ceph as \S+ it lacks the capability (\w+)", output)
    assert dict(lacks) == {"c1": "mon", "h1": "osd", "h2": "mon"}


def test_another_fleet_id_is_refused(site):
    output = refusal(site, {name: {"sf_ceph_fleet_id": "another1"} for name in site.network.hosts})

    assert f'set sf_ceph_fleet_id: "{(site.secrets / "ceph.id").read_text().strip()}"' in output


def test_thawed_host_changes_both_disks_without_the_blocklist(site):
    """This comes last, because it damages the guest."""
    assert change_disks_from_old_qemu(site, with_blocklist=False) == ["root", "data"]

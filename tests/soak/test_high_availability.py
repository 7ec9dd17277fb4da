"""Two control hosts and replicated servers on three container hosts. A guest runs through a failover and a restore."""

import re
import shutil

import pytest
import yaml

from tests.deploy.container_hosts import boot, has_room, qemu_pids
from tests.deploy.images import build_wheel
from tests.deploy.roots import REPOSITORY
from tests.deploy.site import FAILOVER_GROUPS, wait_until
from tests.soak.runbooks import assert_replicates, blocks, restore_by_hand

GROUPS = FAILOVER_GROUPS | {"hypervisors": "c2 c3"}
LOG_IN = """
import json, ssl, urllib.request as http
tls = ssl.create_default_context(cafile="/etc/sf/tls/ca.pem")
body = json.dumps({"namespace": "system", "key": open("/var/lib/sf/admin.key").read().strip()}).encode()
login = http.Request("https://c2:13000/auth", body, {"Content-Type": "application/json"})
token = json.load(http.urlopen(login, context=tls))["token"]
http.urlopen(http.Request("https://c1:13000/nodes", headers={"Authorization": f"Bearer {token}"}), context=tls)
"""


def fleet(host, command, *, check=True):
    return host.run(f". /etc/sf/admin.sh; fleet {command}", check=check)


def sql(host, statement):
    return host.run("mariadb -BN", stdin=statement)


def play(site, *arguments):
    done = site.play("site.yml", *arguments)
    assert done.returncode == 0, done.output[-6000:]


def follow(host, *steps):
    """Run a page's Ansible commands on the controller, and its other commands on `host`."""
    for step in steps:
        if step.startswith("ansible"):
            host.site.run("sh", "-ec", step.replace("INVENTORY", f"{host.site.inventory}/hosts.yml"))
        else:
            host.run(f". /etc/sf/admin.sh; cd; {step}")


def add_image(host, packages):
    for name in ("vmlinuz", "initramfs"):
        shutil.copy(packages / name, host.path("/root"))
    fleet(host, "image add tiny /root/vmlinuz --initrd /root/initramfs")


def create(host, name, node):
    command = f"instance create {name} --image tiny --memory 128M --disk 1G --node {node}"
    wait_until(lambda: has_room(host, command), f"{node} has room")
    fleet(host, f"{command} --wait")


def assert_works(host, node):
    # With admin.sh alone, the other control host would answer for this one.
    own_api = "/opt/sf/sf-deploy fleet node list >&2 && echo answers"
    wait_until(lambda: host.run(own_api, check=False), f"the API of {host.name} answers")
    create(host, "probe", node)
    fleet(host, "instance delete probe --wait")
    wait_until(lambda: fleet(host, "ctl audit-domains >&2 && echo agree", check=False), "domains and charges agree")
    fleet(host, "ctl verify-ledger")


def install(site, wheel):
    site.write_inventory(
        sf_fleet_wheel=str(wheel),
        sf_node_ram_reservation_gb=0.25,
        sf_node_cpu_reservation_threads=0,
        sf_node_disk_reservation_gb=0,
        sf_api_workers=1,
        sf_cluster_config={"SCHEDULER_TARGET_LOAD": 0},
    )
    groups = {
        group: {"hosts": {name: {"ansible_host": site.hosts[name].address} for name in names.split()}}
        for group, names in GROUPS.items()
    }
    (site.inventory / "hosts.yml").write_text(yaml.safe_dump(groups))
    play(site)
    assert_replicates(*site.hosts.values())


def wait_for_leader(host):
    wait_until(lambda: f"{host.name}:" in sql(host, "SELECT holder FROM fleet.leases"), f"{host.name} reconciles")


def fail_over(c1, c2, c3):
    wait_for_leader(c1)
    with c1.crashed():
        follow(c2, *blocks("mariadb-replicas.md", "Promote a replica"))
        wait_for_leader(c2)
        assert_works(c2, "c3")
        play(c2.site, "--limit", "!c1")
        assert_replicates(c2, c3)
        c2.run("systemctl restart mariadb")
        page = (REPOSITORY / "docs/operator/mariadb-replicas.md").read_text()
        follow(c2, *re.findall(r"not rebuilt yet \| run `(.*?)`", page))
        assert_replicates(c2, c3)
    assert_works(c1, "c3")
    [rebuild] = blocks("mariadb-replicas.md", "Bring the old primary back")
    follow(c2, rebuild.replace("HOST", "c1"))
    assert_replicates(c2, c1, c3)


def restore(c1, c2, c3):
    create(c1, "deleted", "c2")
    follow(c2, *blocks("restore-by-hand.md", "Dump by hand"))
    fleet(c1, "instance delete deleted --wait")
    create(c1, "new", "c2")
    steps = restore_by_hand()
    shutil.copy(c2.path("/root/fleet.sql"), c1.path("/root"))
    with pytest.raises(AssertionError, match=r"(?m)^not the primary"):
        follow(c1, steps[1])
    follow(c2, *steps)
    fleet(c1, "instance delete deleted new --wait")
    assert_works(c1, "c3")
    assert_replicates(c2, c1, c3)


def lose_database(c1, c2, c3, packages):
    sql(c2, "DROP DATABASE fleet")
    restart, rebuild = blocks("backup.md", "Rebuild without a backup")
    follow(c1, restart)
    add_image(c1, packages)
    follow(c1, rebuild)
    fleet(c1, "ctl audit-domains")
    assert_works(c2, "c3")
    assert_replicates(c2, c1, c3)


@pytest.mark.timeout(3600)
def test_guest_survives_failover_restore_and_database_loss(host_packages):
    with boot(dict.fromkeys(("c1", "c2", "c3"), 12)) as site:
        c1, c2, c3 = site.hosts.values()
        install(site, build_wheel(site.folder))
        c1.run("python3", stdin=LOG_IN)  # each API accepts the other's key and tokens
        add_image(c1, host_packages)
        create(c2, "web", "c3")
        [guest] = qemu_pids(c3)

        fail_over(c1, c2, c3)
        restore(c1, c2, c3)
        lose_database(c1, c2, c3, host_packages)
        with c1.disconnected():
            wait_for_leader(c2)
            assert_works(c2, "c3")

        assert qemu_pids(c3) == [guest]
        fleet(c2, "instance migrate web --to c2 --wait")

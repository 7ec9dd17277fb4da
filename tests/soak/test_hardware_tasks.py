"""The role's tasks for cores, pages and devices on a container host. Plain files stand in for its one NUMA cell."""

import json

import pytest

from tests.deploy.container_hosts import boot
from tests.deploy.images import build_wheel

pytestmark = pytest.mark.timeout(3600)

TASKS = """
- hosts: hypervisors
  gather_facts: false
  tasks:
    - ansible.builtin.import_role: {name: sf, tasks_from: check}
    - ansible.builtin.import_role: {name: sf, tasks_from: preflight}
    - ansible.builtin.import_role: {name: sf, tasks_from: generate}
    - ansible.builtin.import_role: {name: sf, tasks_from: install}
    - ansible.builtin.import_role: {name: sf, tasks_from: configure}
    - ansible.builtin.import_role: {name: sf, tasks_from: activate}
"""
CELLS = "/sys/devices/system/node"
POOL = f"{CELLS}/node0/hugepages/hugepages-1048576kB"
STAND_IN = f"""
test ! -w /sys/kernel/mm
mount -t tmpfs tmpfs {CELLS}
mkdir -p {POOL}
cp /sys/devices/system/cpu/online {CELLS}/node0/cpulist
echo 'Node 0 MemTotal: 1073741824 kB' >{CELLS}/node0/meminfo
echo 0 | tee {POOL}/nr_hugepages {POOL}/surplus_hugepages
echo 2 >{POOL}/free_hugepages
"""
LEDGER_WITHOUT_NODES = """#!/bin/sh
echo '{"status": 404}'
exit 1
"""
PAGES = {"sf_node_huge_pages": {"1G": {0: 2}}}


@pytest.fixture(scope="module")
def site():
    with boot({"c1": 12, "h1": 12}) as site:
        site.write_inventory(
            sf_fleet_wheel=str(build_wheel(site.folder)),
            sf_database_url="sqlite:////var/lib/sf/fleet.db",
            sf_redis_url="redis://h1/0",
            sf_validate_config=False,
            sf_manage_hypervisor=False,
        )
        groups = {"control": {"hosts": {"c1": {}}}, "hypervisors": {"hosts": {"h1": {}}}}
        (site.inventory / "hosts.yml").write_text(json.dumps(groups))
        (site.folder / "tasks.yml").write_text(TASKS)
        site.hosts["h1"].run(STAND_IN)
        site.hosts["c1"].run("install -D /dev/stdin /opt/sf/sf-deploy", stdin=LEDGER_WITHOUT_NODES)
        changes(site)
        site.hosts["h1"].run("/opt/sf/sf-deploy record 1")
        yield site


def changes(site, *arguments, **values):
    done = site.play(site.folder / "tasks.yml", "-e", json.dumps(values), *arguments)
    assert done.returncode == 0, done.output[-6000:]
    return done.counts("h1")["changed"]


def pages(site):
    return int(site.hosts["h1"].run(f"cat {POOL}/nr_hugepages"))


def test_pages_come_and_go_with_their_variable_and_with_a_rollback(site):
    host = site.hosts["h1"]
    assert changes(site, "--check", **PAGES) > 0
    assert pages(site) == 0

    changes(site, **PAGES)
    host.run("systemd-analyze verify sf-hardware.service; /opt/sf/sf-deploy record 2")
    assert pages(site) == 2
    assert changes(site, **PAGES) == 0

    changes(site)
    assert pages(site) == 0

    host.run("umount /dev/hugepages1G; /opt/sf/sf-deploy restore")
    assert pages(site) == 2
    assert "pagesize=1024M" in host.run("findmnt /dev/hugepages1G")


def test_hardware_that_the_host_lacks_is_refused_before_any_change(site):
    values = {"sf_node_dedicated_cpus": "8000-8001", "sf_node_devices": {"nvme": {"addresses": ["ffff:3b:00.0"]}}}

    done = site.play(site.folder / "tasks.yml", "-e", json.dumps(values))

    assert (done.counts("h1")["failed"], done.counts("h1")["changed"]) == (1, 0)
    assert "8000-8001" in done.output
    assert "ffff:3b:00.0" in done.output

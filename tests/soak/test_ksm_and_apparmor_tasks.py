"""The roles' tasks for KSM and AppArmor on Debian 12 and 13. Container hosts can neither merge pages nor enforce."""

import json

import pytest

from tests.deploy.container_hosts import boot
from tests.deploy.site import wait_until

pytestmark = pytest.mark.timeout(3600)

TASKS = """
- hosts: hypervisors
  gather_facts: false
  vars:
    sf_found: {stdout_lines: []}  # the preflight of the role sf finds no installation on these hosts
  roles: [sf_defaults]
  tasks:
    - ansible.builtin.import_role: {name: sf_hypervisor, tasks_from: check}
    - ansible.builtin.import_role: {name: sf_hypervisor, tasks_from: preflight}
    - ansible.builtin.import_role: {name: sf_hypervisor, tasks_from: ksm}
    - ansible.builtin.import_role: {name: sf, tasks_from: snapshot_sockets}
"""
KSM = "/sys/kernel/mm/ksm"
LOCAL_FILE = "/etc/apparmor.d/local/abstractions/libvirt-qemu"
FILE_IN_FOLDER = "/etc/apparmor.d/abstractions/libvirt-qemu.d/fleet"
RULE = """# BEGIN fleet
"/var/lib/sf/blobs/snapshot-sockets/@{profile_name}" rw,
/sys/devices/system/node/node[0-9]*/cpumap r,
owner /dev/hugepages{2M,1G}/libvirt/qemu/** rw,
#include <abstractions/openssl>
# END fleet
"""
OPERATORS_RULE = "/srv/own r,\n"


@pytest.fixture(scope="module")
def site():
    with boot({"h1": 12, "h2": 13}) as site:
        site.write_inventory()
        (site.folder / "tasks.yml").write_text(TASKS)
        for host in site.hosts.values():
            host.run(f"test ! -w {KSM}/run")  # the kernel is that of the machine that runs the tests
            host.run(f"groupadd sf; mkdir -p $(dirname {LOCAL_FILE})")
            host.path(LOCAL_FILE).write_text(OPERATORS_RULE + RULE)
        changes(site)
        yield site


def changes(site, *arguments, **values):
    done = site.play(site.folder / "tasks.yml", "-e", json.dumps(values), *arguments)
    assert done.returncode == 0, done.output[-6000:]
    return sum(done.counts(name)["changed"] for name in site.hosts)


def test_rule_leaves_the_local_file_only_where_libvirt_includes_the_folder(site):
    bookworm, trixie = site.hosts.values()

    assert bookworm.path(LOCAL_FILE).read_text() == OPERATORS_RULE + RULE
    assert not bookworm.path(FILE_IN_FOLDER).exists()
    assert trixie.path(LOCAL_FILE).read_text() == OPERATORS_RULE
    assert trixie.path(FILE_IN_FOLDER).read_text() == RULE


def test_ksm_unit_comes_and_goes_with_its_variable(site):
    assert changes(site, "--check", sf_ksm=True) > 0
    assert changes(site, sf_ksm=True) > 0
    for host in site.hosts.values():
        host.run("systemd-analyze verify sf-ksm.service; systemctl start sf-ksm")
        assert (host.unit("sf-ksm", "UnitFileState"), host.unit("sf-ksm", "ConditionResult")) == ("enabled", "no")
    assert changes(site, sf_ksm=True) == 0

    changes(site, sf_ksm=False)

    assert [host.run("find /etc/systemd /usr/local -name 'sf-ksm*'") for host in site.hosts.values()] == ["", ""]


def test_unit_runs_where_ksm_is_writable_and_its_removal_ends_the_merging(site):
    """A tmpfs stands in for the kernel's folder."""
    for host in site.hosts.values():
        host.run(f"mount -t tmpfs tmpfs {KSM}; echo 0 >{KSM}/run")

    changes(site, sf_ksm=True)
    for host in site.hosts.values():
        wait_until(host.path(f"{KSM}/sleep_millisecs").exists, "the unit sets the scan rate")
        assert (host.unit("sf-ksm", "SubState"), host.unit("sf-ksm", "NRestarts")) == ("running", "0")
        host.run(f"systemctl kill --signal=STOP sf-ksm; echo 1 >{KSM}/run")
    changes(site, sf_ksm=False)

    assert [host.run(f"cat {KSM}/run; umount {KSM}") for host in site.hosts.values()] == ["0", "0"]


def test_ksmtuned_of_the_operator_is_left_alone(site):
    host = site.hosts["h1"]
    host.run("systemd-run --unit=ksmtuned sleep infinity")

    changed = changes(site)
    refused = site.play(site.folder / "tasks.yml", "--limit=h1", "-e", "sf_ksm=true")
    state = host.unit("ksmtuned", "ActiveState")
    host.run("systemctl stop ksmtuned")

    assert (changed, state) == (0, "active")
    assert "ksmtuned controls KSM here" in refused.output
    assert (refused.counts("h1")["failed"], refused.counts("h1")["changed"]) == (1, 0)

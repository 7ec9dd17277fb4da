"""patch.yml on three hypervisors, each with one replica of a service. The tests run in order."""

import json

import pytest

from tests.deploy.container_hosts import boot, qemu_pids
from tests.deploy.patching import (
    BOOT_ID,
    GET_PAGE,
    OFFER_UPGRADE,
    VERSION,
    Patching,
    everywhere,
    fleet,
    node_states,
    polled,
    roll_out,
)
from tests.deploy.site import PrivateNetwork, wait_until
from tests.hypervisor.conftest import host_packages

__all__ = ["host_packages"]
pytestmark = [pytest.mark.soak, pytest.mark.timeout(3600)]

HYPERVISORS = ("h1", "h2", "h3")
APART = json.dumps({"require_without_tag": ["role=web"]})
# Guests listen only on their host's loopback, so the client writes down for the check how many it reaches.
HEALTH_CHECK = """
- ansible.builtin.shell: echo >> /root/checks; rm -f /root/reached; test ! -e /root/unhealthy
- ansible.builtin.wait_for: {path: /root/reached, search_regex: "3"}
"""


def reached(site: PrivateNetwork) -> int:
    answering = [name for name in HYPERVISORS if "<h1>web" in site.hosts[name].run(GET_PAGE, check=False)]
    site.hosts["c1"].path("/root/reached").write_text(str(len(answering)))
    return len(answering)


@pytest.fixture(scope="module")
def site(host_packages):
    with boot(dict.fromkeys(("c1", *HYPERVISORS), 12)) as site:
        roll_out(site, host_packages)
        for name in HYPERVISORS:
            size = "--image tiny --memory 128M --disk 1G"
            fleet(site, f"instance create web-{name[1]} {size} --tag role=web --affinity '{APART}' --wait")
            site.hosts[name].run(OFFER_UPGRADE)
        wait_until(lambda: reached(site) == 3, "all replicas serve their page")
        yield site


def test_run_that_finishes_no_node_fails(site):
    done = site.play("patch.yml")

    assert done.returncode != 0
    assert "the maintenance finished no node" in done.output, done.output[-6000:]
    assert set(node_states(site).values()) == {"left_out"}


def test_client_always_reaches_two_replicas_and_a_failed_check_holds_the_next_wave(site):
    control = site.hosts["c1"]
    (site.inventory / "healthy.yml").write_text(HEALTH_CHECK)
    options = ("-e", "sf_patch_stop_unmovable=true sf_patch_settle_seconds=10 sf_patch_health_check=healthy.yml")
    before = everywhere(site, BOOT_ID)

    with polled(lambda: reached(site)) as counts:
        control.run("touch /root/unhealthy")
        failed = site.play("patch.yml", *options)
        assert failed.returncode != 0
        assert sorted(node_states(site).values()) == ["finished", "waiting", "waiting"], failed.output[-6000:]
        control.run("rm /root/unhealthy")
        Patching(site, *options).finish()

    print(f"{len(counts)} rounds of requests; {counts.count(2)} reached two replicas")
    assert set(counts) == {2, 3}
    assert control.run("wc -l < /root/checks") == "4"
    after = everywhere(site, BOOT_ID)
    assert tuple(name for name in after if after[name] != before[name]) == HYPERVISORS
    assert {site.hosts[name].run(VERSION) for name in HYPERVISORS} == {"2"}
    fleet(site, "ctl verify-ledger")


def test_hosts_with_nothing_to_do_are_left_alone(site):
    maintenance_id = fleet(site, "maintenance show")["id"]
    guests = [qemu_pids(host) for host in site.hosts.values()]

    done = site.play("patch.yml", "-e", "sf_patch_stop_unmovable=true")

    assert done.returncode == 0, done.output[-6000:]
    assert {done.counts(name)["changed"] for name in site.hosts} == {0}
    assert fleet(site, "maintenance show")["id"] == maintenance_id
    assert [qemu_pids(host) for host in site.hosts.values()] == guests

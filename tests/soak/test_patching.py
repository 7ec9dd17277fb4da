"""patch.yml on container hosts, with a real guest. The tests run in order."""

import statistics
import time
from itertools import pairwise

import pytest

from tests.deploy.container_hosts import boot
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

SILENCE_RATIO_MAX = 30  # to the usual gap between two answers
HYPERVISORS = ("h1", "h2")
OWN_TASKS = """
- ansible.builtin.file: {path: /root/own-task, state: touch}
- ansible.builtin.wait_for: {path: /root/hold, state: absent}
"""


def guest_page(site: PrivateNetwork) -> str | None:
    pages = (site.hosts[name].run(GET_PAGE, check=False) for name in HYPERVISORS)
    return next((page for page in pages if "<h1>web</h1>" in page), None)


@pytest.fixture(scope="module")
def site(host_packages):
    with boot() as site:
        roll_out(site, host_packages)
        fleet(site, "instance create web --image tiny --memory 128M --disk 1G --node h1 --wait")
        wait_until(lambda: guest_page(site), "the guest serves its page", seconds=120)
        everywhere(site, OFFER_UPGRADE)
        yield site


def test_check_mode_names_packages_and_pinned_guests_and_changes_nothing(site):
    before = everywhere(site, f"{BOOT_ID}; {VERSION}")

    output = Patching(site, "--check").finish()

    assert output.count("changed=0") == len(site.hosts)
    assert "Inst probe [1]" in output
    assert "pinned" in output
    assert everywhere(site, f"{BOOT_ID}; {VERSION}") == before
    assert fleet(site, "task list")["items"] == []


def test_all_hosts_are_patched_despite_an_interruption_and_a_killed_reconciler(site):
    (site.inventory / "own.yml").write_text(OWN_TASKS)
    options = ("-e", "sf_patch_tasks=own.yml sf_ignore_pins=true")
    hypervisors = [site.hosts[name] for name in HYPERVISORS]
    for host in hypervisors:
        host.run("touch /root/hold")
    before = everywhere(site, BOOT_ID)

    began = time.monotonic()
    with polled(lambda: guest_page(site) and time.monotonic()) as answers:
        first = Patching(site, *options)
        first.wait_until(lambda: any(host.path("/root/own-task").exists() for host in hypervisors), "an upgrade")
        first.interrupt()
        interrupted = everywhere(site, BOOT_ID)
        maintenance_id = fleet(site, "maintenance show")["id"]
        assert [name for name in before if interrupted[name] != before[name]] == ["c1"]
        everywhere(site, "rm -f /root/hold")

        second = Patching(site, *options)
        second.wait_until(lambda: "waiting" not in node_states(site).values(), "the second wave begins")
        site.hosts["c1"].run("systemctl kill --signal=KILL sf-reconciler")
        second.finish()
    times = [began, *filter(None, answers), time.monotonic()]

    after = everywhere(site, BOOT_ID)
    assert [name for name in after if after[name] != interrupted[name]] == ["h1", "h2"]
    assert set(everywhere(site, VERSION).values()) == {"2"}
    assert set(everywhere(site, "cat /etc/probe /root/own-task").values()) == {"local"}
    assert fleet(site, "maintenance show")["id"] == maintenance_id
    assert node_states(site) == {"h1": "finished", "h2": "finished"}
    assert {fleet(site, f"node show {name}")["scheduling"] for name in HYPERVISORS} == {"enabled"}
    gaps_seconds = [later - earlier for earlier, later in pairwise(times)]
    silence_seconds = max(gaps_seconds)
    print(f"{len(times) - 2} answers, at most {silence_seconds:.1f} s apart")
    assert silence_seconds / statistics.median(gaps_seconds) < SILENCE_RATIO_MAX
    fleet(site, "ctl verify-ledger")


def test_failed_host_stays_ready_and_a_limited_run_reboots_only_it(site):
    (site.inventory / "failing.yml").write_text("- ansible.builtin.fail:")
    options = ("--limit", "h2", "-e", "sf_patch_reboot=always sf_ignore_pins=true")
    before = everywhere(site, BOOT_ID)

    assert site.play("patch.yml", *options, "-e", "sf_patch_tasks=failing.yml").returncode != 0
    assert node_states(site)["h2"] == "ready"
    assert "the maintenance waits for h2" in site.play("patch.yml", "--limit", "h1").output
    Patching(site, *options).finish()

    after = everywhere(site, BOOT_ID)
    assert [name for name in after if after[name] != before[name]] == ["h2"]


def test_drain_playbook_can_move_a_pinned_guest(site):
    node = fleet(site, "instance show web")["node"]

    done = site.play("drain.yml", "-e", f"sf_drain={node} sf_ignore_pins=true")

    assert done.returncode == 0, done.output[-6000:]
    assert fleet(site, "instance show web")["node"] != node

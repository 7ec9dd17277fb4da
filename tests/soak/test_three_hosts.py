"""Any one of the checklist's three hosts may die. With -s, the tests print their times.

Each test begins and ends with a whole fleet. `checklist_site.py` says how to run them on kept hosts.
"""

import contextlib
import itertools
import os
import secrets
import statistics
import time
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

import pytest

from tests.deploy.site import inside, wait_until
from tests.deploy.site_power import Power
from tests.soak import checklist_site
from tests.soak.site_observations import (
    assert_blocks_survived,
    await_guests,
    create_at_floating_address,
    guests_on,
    is_blocked,
    single_writers,
)
from tests.soak.three_hosts import FLOATING_ADDRESS, SMALL_GUEST, ThreeHosts

pytestmark = pytest.mark.timeout(3600)

GUESTS_SECONDS_MAX = 90
GALERA_SUSPECT_SECONDS = 5  # the default of evs.suspect_timeout: until then, nothing commits without the dead member
CREATES_RATIO_MAX = 6  # to that floor
LOAD_SECONDS = int(os.environ.get("FLEET_TEST_SECONDS", "1800"))
LOAD_PAUSE_SECONDS = 20  # each boot under emulation takes a whole core
PARTITION = """
table inet partition {{
    chain input {{ type filter hook input priority 0; ip saddr {{ {peers} }} drop; }}
    chain output {{ type filter hook output priority 0; ip daddr {{ {peers} }} drop; }}
}}
"""


class Outage(NamedTuple):
    creates_seconds: float
    guests_seconds: float


@pytest.fixture(scope="module")
def site():
    with checklist_site.kept_or_new_machines() as site:
        if not checklist_site.is_installed(site):
            checklist_site.follow_tutorial(site)
            checklist_site.follow_checklist(site)
        yield site


@pytest.fixture
def fleet(site):
    fleet = ThreeHosts(site)
    with inside(site), fleet.api:
        fleet.return_to_service()
        fleet.start_guests()
        yield fleet
        fleet.command("ctl verify-ledger")


def lose(fleet, host, fault, *, action):
    """Let a host that has every role suffer a fault, and bring it back. `action` is that of the expected fencing."""
    fleet.concentrate_on(host)
    earlier = fleet.fencings()
    with single_writers(fleet):
        synced = fleet.synced_blocks()
        began = time.monotonic()
        with fault(fleet, host):
            created = create_at_floating_address(fleet)
            creates_seconds = time.monotonic() - began
            await_guests(fleet, fleet.others(host))
            outage = Outage(round(creates_seconds, 1), round(time.monotonic() - began, 1))
            print(f"\n{fault.__name__} of {host.name}: {outage}, load {os.getloadavg()[0]:.1f}", flush=True)

            assert is_blocked(host)
            assert_blocks_survived(fleet, synced)
            # The dead host may have got this create, before it was missing.
            wait_until(lambda: fleet.api.instances.get(created.uuid).state == "running", "the new guest runs")
            fleet.api.instances.delete(created.uuid).wait()
            [holder] = fleet.address_holders()
            assert holder is not host
            status = holder.run(". /etc/sf/admin.sh; fleet status || echo exit $?").splitlines()
            assert "Could I lose a host now? No." in status
            assert status[-1] == "exit 1"
            wait_until(lambda: not guests_on(host), "the old QEMU processes end")
        fleet.return_to_service()
    fencings = [fencing for fencing in fleet.fencings() if fencing not in earlier]
    assert {fencing["node"] for fencing in fencings} == {host.name}
    assert [fencing["action"] for fencing in fencings if fencing["state"] == "done"] == [action]
    assert not is_blocked(host)
    assert all(guest.is_writing() for guest in fleet.guests)
    return outage


@contextlib.contextmanager
def power_cut(_fleet, host):
    Power(host).cut()
    yield


@contextlib.contextmanager
def power_cut_with_silent_bmc(fleet, host):
    with Power(host).silent_bmc(), power_cut(fleet, host):
        yield


@contextlib.contextmanager
def partition(fleet, host):
    """Both sides still reach Ceph, the clients and all BMCs."""
    peers = ", ".join(other.address for other in fleet.others(host))
    host.run("nft --file -", stdin=PARTITION.format(peers=peers))
    try:
        yield
    finally:
        if Power(host).is_on():
            host.run("nft delete table inet partition")


@contextlib.contextmanager
def partition_with_silent_bmc(fleet, host):
    with Power(host).silent_bmc(), partition(fleet, host):
        yield


def test_floating_address_and_admin_shell_outlive_an_api(fleet):
    [holder] = fleet.address_holders()
    assert f" src {holder.address} " in holder.run("ip route get 192.0.2.1")  # towards Ceph

    holder.run("systemctl stop sf-api")
    try:
        wait_until(lambda: fleet.address_holders() not in ([], [holder]), "the address moves", 30)
        with fleet.client(FLOATING_ADDRESS) as client:
            assert len(client.nodes.list()) == 3
        assert "system" in holder.run(". /etc/sf/admin.sh; fleet namespace list")
        assert holder.run("/opt/sf/sf-deploy fleet namespace list || echo unhealthy") == "unhealthy"
    finally:
        holder.run("systemctl start sf-api")


def test_rehearsal_of_the_checklist_switches_off_each_drained_host(fleet):
    """Only a new guest migrates live, for the reason in `move_to`."""
    for host in fleet.hosts:
        survivor = fleet.others(host)[0]
        for guest in fleet.guests:
            guest.move_to(survivor)
        created = fleet.api.instances.create(f"on-{host.name}", **SMALL_GUEST).wait()
        if created.node != host.name:
            fleet.api.instances.migrate(created, node=host.name).wait(300)

        survivor.run(f". /etc/sf/admin.sh; fleet node drain {host.name} --wait; fleet node fence {host.name}")

        assert fleet.running_hosts() == fleet.others(host)
        assert any(created.uuid in guests_on(other) for other in fleet.others(host))
        fleet.return_to_service()
        fleet.api.instances.delete(created.uuid).wait()
    assert all(guest.is_writing() for guest in fleet.guests)


@pytest.mark.parametrize(
    ("name", "fault", "action"),
    [
        ("c1", power_cut, "off"),
        ("h1", power_cut_with_silent_bmc, "block"),
        ("h2", partition, "off"),
        ("c1", partition_with_silent_bmc, "block"),
    ],
)
def test_guests_of_a_lost_host_restart_with_their_blocks(fleet, name, fault, action):
    lose(fleet, fleet.site.hosts[name], fault, action=action)


def test_fleet_returns_after_a_power_cut_of_all_hosts(fleet):
    for guest, host in zip(fleet.guests, fleet.hosts, strict=True):
        guest.move_to(host)
    fencings = fleet.fencings()
    powers = [Power(host) for host in fleet.hosts]

    with single_writers(fleet), ThreadPoolExecutor() as pool:
        last_write = fleet.api.namespaces.create(f"last-{secrets.token_hex(4)}")
        synced = fleet.synced_blocks()
        list(pool.map(Power.cut, powers))
        began = time.monotonic()
        for power in powers:
            power.restore()
        await_guests(fleet, fleet.hosts)
        print(f"\nthe guests run {time.monotonic() - began:.0f} s after the power has returned", flush=True)
        assert_blocks_survived(fleet, synced)
        fleet.await_redundancy()

    assert last_write.name in [namespace.name for namespace in fleet.api.namespaces.list()]
    assert fleet.fencings() == fencings
    assert len(fleet.address_holders()) == 1


def test_median_of_five_power_cuts_meets_the_goals(fleet):
    in_turn = itertools.islice(itertools.cycle(fleet.hosts), 5)

    outages = [lose(fleet, host, power_cut, action="off") for host in in_turn]

    assert statistics.median(outage.guests_seconds for outage in outages) <= GUESTS_SECONDS_MAX, outages
    creates_seconds = statistics.median(outage.creates_seconds for outage in outages)
    assert creates_seconds / GALERA_SUSPECT_SECONDS <= CREATES_RATIO_MAX, outages


def test_creates_and_migrations_fence_nothing(fleet):
    """The new guests migrate live. Those that write blocks stay, one on each host, for the reason in `move_to`."""
    for guest, host in zip(fleet.guests, fleet.hosts, strict=True):
        guest.move_to(host)
    instances = fleet.api.instances
    fencings = fleet.fencings()
    end = time.monotonic() + LOAD_SECONDS

    count = 0
    while time.monotonic() < end:
        created = instances.create(f"load-{count}", **SMALL_GUEST).wait()
        instances.migrate(created).wait(300)
        assert instances.get(created.uuid).node != created.node
        instances.delete(created).wait()
        count += 1
        time.sleep(LOAD_PAUSE_SECONDS)
    print(f"\n{count} guests were created, migrated and deleted in {LOAD_SECONDS} s", flush=True)

    assert fleet.fencings() == fencings
    for guest in fleet.guests:
        assert guest.is_writing()
        assert guest.blocks.stop() == guest.blocks.moment()

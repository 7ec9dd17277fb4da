"""The checklist's three hosts heal without a person. With -s, the tests print their times.

Within a scenario, a test only breaks and repairs hardware, and reads. `checklist_site.py` says how to use kept hosts.
"""

import contextlib
import os
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from fleet.client.errors import ClientError
from tests.deploy.hanging_disk import database_disk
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
from tests.soak.three_hosts import SMALL_GUEST, Guest, ThreeHosts

pytestmark = pytest.mark.timeout(3600)

RECOVERY_SECONDS_MAX = 900  # the waits for a missing member and for a host that may still boot, and the fencing
RETURN_SECONDS_MAX = 600  # a boot, and the probation
LOST_CEPH_SECONDS_MAX = 240
STALL_SECONDS_MAX = 60
CEPH_OUTAGE_SECONDS = 300
CEPH_PORTS = "{ 3300, 6789, 6800-7300 }"
NO_CEPH = f"""
table inet no_ceph {{
    chain input {{ type filter hook input priority 0; tcp sport {CEPH_PORTS} drop; }}
    chain output {{ type filter hook output priority 0; tcp dport {CEPH_PORTS} drop; }}
}}
"""


@pytest.fixture(scope="module")
def site():
    with checklist_site.kept_or_new_machines() as site:
        if not checklist_site.is_installed(site):
            checklist_site.install_checklist(site)
        yield site


@pytest.fixture
def fleet(site):
    """Each host has one guest, and no earlier failure."""
    fleet = ThreeHosts(site)
    with inside(site), fleet.api, contextlib.ExitStack() as stack:
        fleet.return_to_service()
        for host in fleet.hosts:
            fleet.api.nodes.uncordon(host.name)
        fleet.start_guests()
        for guest, host in zip(fleet.guests, fleet.hosts, strict=True):
            guest.move_to(host)
        fleet.await_redundancy()
        for host in fleet.hosts:
            stack.enter_context(Power(host).obeying_on())
        yield fleet
        fleet.command("ctl verify-ledger")


@contextlib.contextmanager
def timed(what, seconds_max=float("inf")):
    began = time.monotonic()
    yield
    seconds = time.monotonic() - began
    print(f"\n{what}: {seconds:.0f} s, load {os.getloadavg()[0]:.1f}", flush=True)
    assert seconds <= seconds_max


def guest_processes(fleet):
    return [host.run("pgrep -f '^[^ ]*qemu-system.* guest=' || true") for host in fleet.hosts]


def await_recovery(fleet, lost_host, seconds=300):
    survivors = fleet.others(lost_host)
    uuids = {guest.uuid for guest in fleet.guests}
    wait_until(lambda: uuids <= set().union(*map(guests_on, survivors)), "the guests have left", seconds)
    await_guests(fleet, survivors)


def await_service(fleet, host):
    def is_open():
        with contextlib.suppress(ClientError):
            node = fleet.api.get(f"/nodes/{host.name}")
            return node["state"] == "active" and node["scheduling"] == "enabled"
        return False

    with timed(f"{host.name} is in service again"):
        wait_until(is_open, f"fleet opens {host.name}", RETURN_SECONDS_MAX, pause_seconds=3)
        wait_until(lambda: not is_blocked(host), "fleet lifts its block", pause_seconds=3)
        fleet.await_redundancy()


def assert_only_these_restarted(fleet, restarted, synced):
    for guest, count in zip(fleet.guests, synced, strict=True):
        guest.find()
        assert guest.is_writing() == (guest not in restarted)
        if guest not in restarted:
            guest.blocks.stop()
        assert guest.blocks.moment() >= count > 0
        guest.keep_writing()


@contextlib.contextmanager
def without_ceph(hosts):
    for host in hosts:
        host.run("nft --file -", stdin=NO_CEPH)
    try:
        yield
    finally:
        for host in hosts:
            host.run("nft delete table inet no_ceph")


def test_each_host_fails_in_turn_and_returns(fleet):
    """fleet switches a hanging host on again. One that has lost its power boots when that returns."""
    for host, fault in zip(fleet.hosts, (Power.hang, Power.cut, Power.hang), strict=True):
        power = Power(host)
        residents = [guest for guest in fleet.guests if guest.host is host]
        assert residents
        with single_writers(fleet):
            synced = fleet.synced_blocks()
            with timed(f"{fault.__name__} of {host.name}, until its guests run"):
                fault(power)
                await_recovery(fleet, host)
            assert_only_these_restarted(fleet, residents, synced)
            if fault is Power.cut:
                assert not power.is_on(), "fleet must leave off what it has found off"
                power.restore()
            await_service(fleet, host)


def test_two_hosts_start_alone_after_a_general_power_cut(fleet):
    *early_hosts, late_host = fleet.hosts
    with single_writers(fleet), ThreadPoolExecutor() as pool:
        synced = fleet.synced_blocks()
        list(pool.map(Power.cut, map(Power, fleet.hosts)))
        with timed("two hosts have their power again, until all guests run"):
            for host in early_hosts:
                Power(host).restore()
            await_recovery(fleet, late_host, RECOVERY_SECONDS_MAX)
        assert_blocks_survived(fleet, synced)

        Power(late_host).restore()
        await_service(fleet, late_host)

    assert not guests_on(late_host)
    assert all(guest.is_writing() for guest in fleet.guests)
    places = "SET wsrep_sync_wait = 1; SELECT uuid, node_id, state FROM instances ORDER BY uuid"
    assert len({host.run("mariadb -BN fleet", stdin=places) for host in fleet.hosts}) == 1


def test_guest_leaves_the_host_that_has_lost_ceph(fleet):
    guest = fleet.guests[1]
    host = guest.host
    boot = host.init
    fencings = fleet.fencings()
    with single_writers(fleet):
        synced = fleet.synced_blocks()
        with without_ceph([host]):
            with timed(f"{host.name} loses Ceph, until its guest runs elsewhere", LOST_CEPH_SECONDS_MAX):
                wait_until(lambda: "pool ceph offline" in fleet.command("instance list"), "a mark", pause_seconds=5)
                await_recovery(fleet, host)
            assert_only_these_restarted(fleet, [guest], synced)
        await_service(fleet, host)

    assert not guests_on(host)
    assert host.init == boot
    assert fleet.fencings() == fencings


@pytest.fixture
def wired_guest(fleet):
    """The other guests are not on the network `lan`."""
    key = (fleet.site.folder / "key.pub").read_text().strip()
    guest = Guest(fleet, "wired")
    fleet.api.instances.create(guest.name, networks=["default", "lan"], ssh_keys=[key], **SMALL_GUEST).wait()
    try:
        guest.find()
        guest.keep_writing()
        yield guest
    finally:
        fleet.api.instances.delete(guest.name).wait()


def test_guest_migrates_from_the_host_that_has_lost_its_uplink(fleet, wired_guest):
    host = wired_guest.host
    staying = guests_on(host) - {wired_guest.uuid}
    synced = wired_guest.blocks.written()

    host.run("ip link set dev switch down")
    try:
        with timed(f"{host.name} loses its uplink, until its guest runs elsewhere"):
            wait_until(lambda: "network lan offline" in fleet.command("instance list"), "a mark", pause_seconds=5)
            wait_until(lambda: fleet.api.instances.get(wired_guest.uuid).node != host.name, "it moves", pause_seconds=2)
    finally:
        host.run("ip link set dev switch up")

    wired_guest.find()
    assert wired_guest.is_writing(), "a live migration is no boot"
    assert wired_guest.blocks.stop() == wired_guest.blocks.moment() >= synced
    wait_until(lambda: guests_on(host) == staying, "only the other guests are left")
    await_service(fleet, host)


@pytest.mark.parametrize("is_writer", [False, True])
def test_creates_succeed_while_the_disk_of_a_member_hangs(fleet, is_writer):
    host = fleet.hosts[-1]
    processes = guest_processes(fleet)
    fencings = fleet.fencings()
    with database_disk(host) as disk:
        fleet.await_redundancy()
        fleet.move_writer(host if is_writer else fleet.hosts[0])
        with disk.hanging():
            # The first writes may pass, until the member's queue is full.
            with timed(f"the disk of {host.name} hangs, until creates succeed again", STALL_SECONDS_MAX):
                size = "SHOW STATUS LIKE 'wsrep_cluster_size'"
                wait_until(lambda: fleet.hosts[0].run("mariadb -BN", stdin=size).endswith("2"), "the member leaves")
                created = create_at_floating_address(fleet)
            wait_until(lambda: fleet.api.instances.get(created.uuid).state == "running", "the new guest runs")
            fleet.api.instances.delete(created.uuid).wait()
        await_service(fleet, host)
    fleet.await_redundancy()

    assert guest_processes(fleet) == processes
    assert fleet.fencings() == fencings


def test_nothing_restarts_when_all_hosts_lose_ceph(fleet):
    processes = guest_processes(fleet)
    fencings = fleet.fencings()
    synced = fleet.synced_blocks()

    # Only an absence is tested, so there is nothing to wait for. The hosts regain Ceph one after another.
    with contextlib.ExitStack() as stack:
        for host in fleet.hosts:
            stack.callback(time.sleep, 20)
            stack.enter_context(without_ceph([host]))
        time.sleep(CEPH_OUTAGE_SECONDS)
    fleet.await_redundancy()

    assert_only_these_restarted(fleet, [], synced)
    assert guest_processes(fleet) == processes
    assert fleet.fencings() == fencings

"""The checklist's hosts with a monitor and an OSD on each. With -s, the tests print their times.

They run on kept hosts too (`checklist_site.py`), and leave Ceph on them.
"""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.deploy.patching import BOOT_ID
from tests.deploy.site import inside
from tests.deploy.site_power import Power
from tests.soak import ceph_on_hosts, checklist_site
from tests.soak.ceph_on_hosts import ask, osd_of, osds_in
from tests.soak.runbooks import ROOT
from tests.soak.site_observations import assert_blocks_survived, await_guests, is_blocked, single_writers
from tests.soak.three_hosts import ThreeHosts

pytestmark = pytest.mark.timeout(3600)

PATCH = f"""
cd {ROOT}/deploy/ansible
ansible-playbook -i ~/fleet-site/hosts.yml patch.yml -e sf_patch_ceph_keyring={ceph_on_hosts.KEYRING} \
    -e sf_patch_reboot=always
"""


@pytest.fixture(scope="module")
def site():
    with checklist_site.kept_or_new_machines() as site:
        if not checklist_site.is_installed(site):
            checklist_site.install_checklist(site)
        ceph_on_hosts.install(site)
        yield site


@pytest.fixture
def fleet(site):
    fleet = ThreeHosts(site)
    with inside(site), fleet.api:
        fleet.return_to_service()
        ceph_on_hosts.await_whole(site)
        fleet.start_guests()
        yield fleet
        fleet.command("ctl verify-ledger")


def test_power_cut(fleet, site):
    host = fleet.guests[0].host
    for guest in fleet.guests:
        guest.move_to(host)
    fleet.await_redundancy()

    with single_writers(fleet):
        synced = fleet.synced_blocks()
        began = time.monotonic()
        Power(host).cut()
        await_guests(fleet, fleet.others(host))
        print(f"\nthe guests of {host.name} run again after {time.monotonic() - began:.0f} s", flush=True)
        assert is_blocked(host)
        assert_blocks_survived(fleet, synced)
        fleet.return_to_service()

    ceph_on_hosts.await_whole(site)
    assert all(guest.is_writing() for guest in fleet.guests)


def test_patch_takes_one_osd_at_a_time_under_its_flag(fleet, site):
    numbers = {osd_of(host) for host in fleet.hosts}
    boot_ids = {host.run(BOOT_ID) for host in fleet.hosts}
    fencings = fleet.fencings()
    first_epoch = ask(site, "osd dump")["epoch"]
    synced = fleet.synced_blocks()

    checklist_site.shell(site, PATCH)

    assert boot_ids.isdisjoint(host.run(BOOT_ID) for host in fleet.hosts)
    epochs = range(first_epoch, ask(site, "osd dump")["epoch"] + 1)
    with ThreadPoolExecutor(2) as pool:
        maps = list(pool.map(lambda epoch: ask(site, f"osd dump {epoch}"), epochs))
    were_down = set()
    for osd_map in maps:
        down = [osd for osd in osd_map["osds"] if "up" not in osd["state"]]
        assert len(down) <= 1
        assert all("noout" in osd["state"] for osd in down)
        were_down.update(osd["osd"] for osd in down)
    assert were_down == numbers
    assert not osds_in(site, "noout")
    assert ask(site, "config-key dump fleet/") == {}
    assert fleet.fencings() == fencings
    for guest, count in zip(fleet.guests, synced, strict=True):
        guest.find()
        assert guest.is_writing()
        assert guest.blocks.written() >= count

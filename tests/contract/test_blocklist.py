"""The blocklist of a real Ceph. No client has the addresses of these entries."""

from dataclasses import replace

import pytest

from fleet.config import load_settings
from fleet.storage.blocklist import Entry
from fleet.storage.pools import blocklist_of

pytestmark = [pytest.mark.system, pytest.mark.usefixtures("ceph_commands")]


def blocklist_in(ceph, **changes):
    keys = {**ceph.blocklist_settings(), "CEPH_FLEET_ID": "blocking1", **changes}
    return blocklist_of(load_settings(None, {f"FLEET_{name}": str(value) for name, value in keys.items()}))


def test_trial_of_a_key_leaves_no_entry(ceph):
    blocklist = blocklist_in(ceph)
    before = blocklist.read()

    blocklist.require_changeable()

    assert blocklist.read() == before


@pytest.mark.parametrize(("user", "capabilities"), [("onlooker", "allow r"), ("breaker", "allow r, profile rbd")])
def test_key_that_reads_but_cannot_block_a_host_fails_its_trial(ceph, user, capabilities):
    key_file = ceph.new_key(user, mon=capabilities)
    blocklist = blocklist_in(ceph, CEPH_BLOCKLIST_USER=user, CEPH_BLOCKLIST_KEY_FILE=key_file)
    assert blocklist.read().cluster == ceph.fsid

    with pytest.raises(PermissionError, match=f"client.{user} may not change the blocklist; give it mon 'allow r, "):
        blocklist.require_changeable()


def test_slots_are_independent_and_only_the_fleets_id_owns_them(ceph):
    blocklist = blocklist_in(ceph)
    own = [
        Entry(address=address, slot=slot, is_own=True) for address in ("192.0.2.7", "2001:db8::7") for slot in (0, 1)
    ]
    ceph.run("ceph", "osd", "blocklist", "range", "add", "192.0.2.8/32")
    foreign = Entry(address="192.0.2.8", slot=0, is_own=False)
    for entry in own:
        blocklist.add(entry)

    listing = blocklist.read()
    assert listing.cluster == ceph.fsid
    assert set(listing.entries) >= {*own, foreign}
    assert not replace(blocklist, fleet_id="blocking2").read().own_addresses

    blocklist.remove(own[0])
    blocklist.remove(own[3])
    assert set(blocklist.read().entries) == set(listing.entries) - {own[0], own[3]}

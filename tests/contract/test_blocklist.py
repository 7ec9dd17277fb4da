"""The blocklist of a real Ceph. No client has the addresses of these entries."""

from dataclasses import replace

import pytest

from fleet.config import load_settings
from fleet.storage.blocklist import Entry
from fleet.storage.pools import blocklist_of

pytestmark = [pytest.mark.system, pytest.mark.usefixtures("ceph_commands")]


def test_slots_are_independent_and_only_the_fleets_id_owns_them(ceph):
    keys = {**ceph.blocklist_settings(), "CEPH_FLEET_ID": "blocking1"}
    blocklist = blocklist_of(load_settings(None, {f"FLEET_{name}": value for name, value in keys.items()}))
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

"""A seed has the same bytes on nodes in all time zones."""

import hashlib
import os
import time
from unittest import mock

import pytest

from fleet.hypervisor.libvirt.boot.guest_files import seed
from fleet.hypervisor.libvirt.boot.seed_dates import utc_offset_of

UUID = "8d1c7b1e-0000-4000-8000-000000000001"
ZONES = ("UTC0", "CET-1", "EST5", "MMT0:44:30")  # in 1970, Liberia's offset was no multiple of ISO 9660's 15 minutes
MADE_BY_0_3_0 = {
    "CET-1": "9511638c39049b447967153cd271b136e095aa6fdcc47a7804e5ca381b53d90e",
    "EST5": "ccb3c931cdf04c8656170be1123e683e7e4a9256b3708403db55df2739d9f567",
}


def written_in(zone: str, offset: int | None) -> bytes:
    try:
        with mock.patch.dict(os.environ, TZ=zone):
            time.tzset()
            return seed(uuid=UUID, name="web", ssh_keys=(), user_data="", mac_addresses=(), utc_offset_seconds=offset)
    finally:
        time.tzset()


def test_new_seed_is_the_same_in_every_zone():
    assert len({written_in(zone, 0) for zone in ZONES}) == 1


@pytest.mark.parametrize("zone", MADE_BY_0_3_0)
def test_guest_from_a_node_that_reports_no_offset_gets_the_seed_of_release_0_3_0(zone):
    assert hashlib.sha256(written_in(zone, None)).hexdigest() == MADE_BY_0_3_0[zone]


@pytest.mark.parametrize("home", ZONES)
def test_reported_offset_gives_an_existing_guest_its_seed_in_every_zone(home):
    original = written_in(home, None)

    assert {written_in(zone, utc_offset_of(original)) for zone in ZONES} == {original}


@pytest.mark.parametrize("image", [b"", bytes(65536)], ids=["empty", "zeros"])
def test_other_file_has_no_offset(image):
    assert utc_offset_of(image) is None

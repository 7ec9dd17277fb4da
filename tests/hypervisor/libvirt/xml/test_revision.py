"""The revision in a domain's metadata."""

from dataclasses import replace

import pytest

from fleet.hypervisor.libvirt.xml.domain import record_metadata, with_record
from fleet.hypervisor.libvirt.xml.revision import revision_in
from tests.hypervisor.single_guest import EMPTY

FILTERED = {"networks": ["prod"], "interfaces": {"prod": {"slot": 0, "filtered": True}}}


def record(revision):
    return replace(EMPTY.record, revision=revision, request=FILTERED)


def test_filtered_domain_shows_its_own_revision():
    assert record_metadata(record(7))["revision"] == "7"


@pytest.mark.parametrize(
    ("metadata", "expected"),
    [
        ({"revision": "6", "exact_revision": "7"}, 7),
        ({"revision": "", "exact_revision": "0"}, 0),
        ({"revision": "9", "exact_revision": "7"}, 9),  # its filter was turned off later
        ({"revision": "", "exact_revision": "7"}, None),
        ({}, None),
    ],
)
def test_domain_of_0_5_0_is_read_with_its_true_revision(metadata, expected):
    assert revision_in(metadata) == expected


@pytest.mark.parametrize("revision", [None, 0, 6, 7, 8])
@pytest.mark.parametrize("old", [{"revision": "6", "exact_revision": "7"}, {"revision": "", "exact_revision": "0"}])
def test_write_leaves_no_later_revision_in_a_domain_of_0_5_0(old, revision):
    written = with_record(old | {"namespace": "lab"}, record(revision))

    assert revision_in(written) == revision
    assert written["namespace"] == "lab"

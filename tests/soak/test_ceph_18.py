"""Debian 13 has Ceph 18, whose commands answer differently from those of Ceph 16."""

import shlex

import pytest

from tests.soak.other_debian import run_tests

pytestmark = pytest.mark.timeout(3600)

SELECTIONS = {
    "life-of-a-guest": "tests/hypervisor/agent/test_agent_on_ceph.py::test_guest_misses_no_block",
    "contract-of-the-pool": "tests/contract/test_pool.py -k rbd",
    "contract-of-the-blocklist": "tests/contract/test_blocklist.py",
    "life-in-the-trial": "tests/soak/test_ceph_trial.py::test_guest_boots_from_ceph",
    "mirrored-images": "tests/hypervisor/storage/rbd/test_mirroring.py",
    "listing-of-mirrored-disks": "tests/hypervisor/storage/rbd/test_pool.py -k mirrored",
    "states-of-the-pool": "tests/hypervisor/storage/rbd/test_pool.py -k 'invalid or silent or data_pool or nearly'",
}


@pytest.mark.parametrize("selection", SELECTIONS.values(), ids=SELECTIONS)
def test_passes_on_debian_13(selection, hosts_folder):
    done = run_tests(13, hosts_folder, *shlex.split(selection))

    print(done.stdout)
    assert done.returncode == 0

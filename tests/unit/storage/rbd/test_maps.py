"""The state and the OSDs of a pool."""

import pytest

from fleet.storage.rbd.maps import ERASURE_CODED, osds_of_rule, pool_map_of

REPLICATED = 1


def map_with(flags, pool_type=REPLICATED):
    pool = {"pool_name": "vms", "pool": 1, "type": pool_type, "crush_rule": 0, "flags_names": flags}
    return pool_map_of({"fsid": "one", "pools": [pool], "osds": []}, "vms")


@pytest.mark.parametrize(
    ("flags", "is_nearly_full", "is_full"),
    [
        ("hashpspool", False, False),
        ("hashpspool,nearfull", True, False),
        ("hashpspool,backfillfull", True, False),
        ("hashpspool,full,full_quota", False, True),
    ],
)
def test_flags_say_how_full_a_pool_is(flags, is_nearly_full, is_full):
    pool_map = map_with(flags)

    assert (pool_map.is_nearly_full, pool_map.is_full) == (is_nearly_full, is_full)


def test_only_an_erasure_coded_pool_needs_a_flag_for_overwrites():
    assert map_with("hashpspool").can_overwrite
    assert not map_with("hashpspool", ERASURE_CODED).can_overwrite
    assert map_with("hashpspool,ec_overwrites", ERASURE_CODED).can_overwrite


def test_rule_has_the_osds_below_each_bucket_that_it_takes():
    children = {-1: [-2], -2: [0, 1, 2], -3: [-4], -4: [0], -5: [2]}
    taken = [[-1], [-3], [-3, -5]]
    crush = {
        "buckets": [{"id": bucket, "items": [{"id": item} for item in items]} for bucket, items in children.items()],
        "rules": [
            {"rule_id": rule, "steps": [*({"op": "take", "item": item} for item in items), {"op": "emit"}]}
            for rule, items in enumerate(taken)
        ],
    }

    assert [osds_of_rule(crush, rule) for rule in range(3)] == [{0, 1, 2}, {0}, {0, 2}]

"""The OSDs of a pool."""

from fleet.storage.rbd.maps import osds_of_rule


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

from fleet.model.config.cluster_config import CLUSTER_KEYS
from fleet.model.config.config_groups import CLUSTER_GROUPS


def test_each_cluster_key_is_in_one_group() -> None:
    assert sorted(key for group in CLUSTER_GROUPS for key in group.keys) == sorted(CLUSTER_KEYS)

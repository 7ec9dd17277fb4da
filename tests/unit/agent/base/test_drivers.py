import pytest

from fleet.agent.base.drivers import closed_networks_of
from fleet.config import ConfigError, load_settings

VLANS = tuple(f"trunk-{number}" for number in range(1, 501))


def closing(*names):
    networks = ",".join(f"{name}=bridge:{name}" for name in ("lan", *VLANS))
    return load_settings(None, {"FLEET_NODE_NETWORKS": networks, "FLEET_NODE_CLOSED_NETWORKS": ",".join(names)})


def test_node_closes_hundreds_of_networks():
    assert closed_networks_of(closing(*VLANS)) == VLANS


def test_unknown_network_cannot_be_closed():
    with pytest.raises(ConfigError, match="NODE_CLOSED_NETWORKS"):
        closed_networks_of(closing("trunk20"))

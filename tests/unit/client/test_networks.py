"""How Terraform and Ansible recognise that an instance already has the networks that they want."""

from types import SimpleNamespace

import pytest

from fleet.client import Instance
from fleet.client.networks import Networks


@pytest.mark.parametrize(
    ("present", "wanted", "shown"),
    [
        (["lan"], ["prod", "lan"], ["trunk-20", "lan"]),
        (["trunk-20"], [], ["trunk-20"]),
        (["nat"], [], ["nat"]),
        (["trunk-20", "lan"], [], []),
    ],
)
def test_request_gets_the_names_of_node_networks(present, wanted, shown):
    networks = Networks(SimpleNamespace(iterate=lambda _path: [{"name": "prod", "node_network": "trunk-20"}]))

    assert networks.as_shown_by(Instance.of({"networks": present}), {"networks": wanted}) == {"networks": shown}

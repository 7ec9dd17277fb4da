"""A node of an API without workers, which can take guests on cluster networks."""

from fleet.model.nodes.features import Feature
from tests.support.api.served import Served


def add_network_node(served: Served, name: str) -> None:
    features = [Feature.FILTER]
    served.node(
        name, worker={"version": "libvirt 9.0", "networks": ["lan", "trunk-20", "trunk-21"], "features": features}
    )

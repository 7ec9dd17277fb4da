"""Reads the records of cluster networks."""

from functools import lru_cache
from typing import Final, NamedTuple

from fleet.ledger.db.statements import Source, Sql
from fleet.model.networks.cluster_network import ClusterNetwork, Networks

RECORDS_MAX: Final = 4096  # every process keeps them all

ALL = Sql("SELECT definition, created_at FROM networks WHERE 1 = 1 [AND name = :name] ORDER BY name")
ON = Sql("SELECT definition FROM networks WHERE node_network = :node_network")


class StoredNetwork(NamedTuple):
    network: ClusterNetwork
    created_at_us: int


@lru_cache(maxsize=RECORDS_MAX)
def parsed(definition: str) -> ClusterNetwork:
    return ClusterNetwork.model_validate_json(definition)


def listing(source: Source, name: str | None = None) -> list[StoredNetwork]:
    return [StoredNetwork(parsed(row["definition"]), row["created_at"]) for row in ALL.all(source, name=name)]


def load(source: Source) -> Networks:
    return {network.node_network: network for network, _ in listing(source)}


def on(source: Source, node_network: str) -> ClusterNetwork | None:
    definition = ON.scalar(source, node_network=node_network)
    return parsed(definition) if definition else None

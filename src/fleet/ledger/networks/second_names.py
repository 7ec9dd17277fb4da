"""Second names for the bridge of a guarded network.

`model/networks/network_access.py` keeps guests from joining under them.

| what comes last                  | result                                                            |
|----------------------------------|-------------------------------------------------------------------|
| the range or the namespaces      | the change of the network is refused                              |
| a record on the second name      | it is refused                                                     |
| the node's report of the name    | the report is stored, with an event; the network shows a warning  |

While the name stays, each sample of the node gets a `network_problem`. No view then needs to read the workers' reports.
"""

import json
from collections import defaultdict
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from sqlalchemy import Connection

from fleet.ledger.db.statements import Record, Source, Sql
from fleet.ledger.networks import records
from fleet.ledger.records import events
from fleet.model.access.actor import FLEET
from fleet.model.errors import Conflict
from fleet.model.networks.cluster_network import ClusterNetwork
from fleet.model.nodes.node import Offer

NODES_SHOWN: Final = 3
BRIDGES_SHOWN: Final = 3
REMEDY: Final = "keep only one of these names in NODE_NETWORKS"

COLUMN: Final = "JSON_EXTRACT(worker, '$.same_bridge') AS same_bridge"
REPORTED = Sql(f"""
    SELECT name, {COLUMN} FROM nodes
    WHERE state <> 'deleted' AND JSON_EXTRACT(worker, '$.same_bridge[0]') IS NOT NULL ORDER BY name
""")


class SecondName(NamedTuple):
    node_network: str
    name: str
    nodes: list[str]

    def __str__(self) -> str:
        more = f" and {len(self.nodes) - NODES_SHOWN} more" if len(self.nodes) > NODES_SHOWN else ""
        return f"{self.node_network} and {self.name} are the same bridge on {', '.join(self.nodes[:NODES_SHOWN])}{more}"


def of(source: Source, node_network: str) -> list[SecondName]:
    nodes = defaultdict(list)
    for row in REPORTED.all(source):
        offer = Offer(same_bridge=tuple(json.loads(row["same_bridge"])))
        for name in offer.other_names(node_network):
            nodes[name].append(row["name"])
    return [SecondName(node_network, name, nodes[name]) for name in sorted(nodes)]


def require_none(conn: Connection, old: ClusterNetwork | None, new: ClusterNetwork) -> None:
    """A network that is guarded already stays changeable, so that the admin can still take a tenant off its list."""
    if old is not None and (old.is_guarded or not new.is_guarded):
        return
    for found in of(conn, new.node_network):
        other = records.on(conn, found.name)
        if other is not None and other.is_guarded:
            raise Conflict(f"{found}, which network {other.name} restricts; {REMEDY}", state="second_name")
        if new.is_guarded:
            raise Conflict(f"{found}, so network {new.name} cannot restrict it; {REMEDY}", state="second_name")


def problem_of(conn: Connection, node: Record) -> str | None:
    """`node` has the `COLUMN`. Only a node with a second name costs a read."""
    groups = [group.split(",") for group in json.loads(node["same_bridge"] or "[]")]
    networks = records.load(conn) if groups else {}
    problems = []
    for names in groups:
        guarded = [networks[name] for name in names if name in networks and networks[name].is_guarded]
        if guarded:
            problems.append(f"{' and '.join(names)} are the same bridge, which network {guarded[0].name} restricts")
    return "; ".join([*problems[:BRIDGES_SHOWN], REMEDY]) if problems else None


def announce(conn: Connection, node: str, before: Mapping[str, Any], after: Mapping[str, Any]) -> None:
    """Record an event for each second name that is new in a worker's report."""
    if not after.get("same_bridge"):
        return
    earlier = Offer.reported(before)
    offer = Offer.reported(after)
    for network in records.load(conn).values():
        added = set(offer.other_names(network.node_network)).difference(earlier.other_names(network.node_network))
        for name in sorted(added) if network.is_guarded else ():
            payload = {"network": network.name, "second_name": name}
            events.record(
                conn, "node", node, "node has a second name for a restricted bridge", payload, "warning", by=FLEET
            )

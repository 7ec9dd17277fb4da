"""Asking nodes for a domain that the ledger does not expect there."""

from collections.abc import Collection, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Final, NamedTuple

from fleet.ledger.checks import observed_domains
from fleet.ledger.db.database import Database
from fleet.ledger.nodes import abilities
from fleet.model.domains.domain import ComparedNode, Domain
from fleet.model.errors import Conflict, QueueUnavailable, WorkerUnavailable
from fleet.model.nodes.node import NodeState
from fleet.placement.moves.receivers import mounts_of
from fleet.services.base.context import NodeAccess
from fleet.services.operations.node.node_queries import ask_domain

PARALLEL_NODES: Final = 16


class Sighting(NamedTuple):
    node: ComparedNode
    domain: Domain


@dataclass(frozen=True, slots=True)
class Search:
    found: Sequence[Sighting]
    silent: Sequence[ComparedNode]


def search(ctx: NodeAccess, uuid: str, nodes: Sequence[ComparedNode]) -> Search:
    asked = [node for node in nodes if node.state != NodeState.MISSING]
    silent = [node for node in nodes if node.state == NodeState.MISSING]
    with ThreadPoolExecutor(PARALLEL_NODES) as pool:
        answers = [pool.submit(ask_domain, ctx, node.node_id, node.name, uuid) for node in asked]
    found = []
    for node, answer in zip(asked, answers, strict=True):
        try:
            domain = answer.result()
        except (WorkerUnavailable, QueueUnavailable, Conflict):
            silent.append(node)
            continue
        if domain is not None:
            found.append(Sighting(node, domain))
    return Search(found, silent)


def nodes_sharing(db: Database, node_id: int, pools: Collection[str]) -> list[ComparedNode]:
    """Return the other nodes that see one of these pools of a node, under any name."""
    mounts = {node.node_id: dict(mounts_of(node)) for node in abilities.listing(db)}
    own_mounts = mounts.pop(node_id, {})
    storages = {storage for pool, storage in own_mounts.items() if pool in pools}
    node_ids = [other_id for other_id, mounted in mounts.items() if not storages.isdisjoint(mounted.values())]
    return observed_domains.nodes(db, node_ids) if node_ids else []

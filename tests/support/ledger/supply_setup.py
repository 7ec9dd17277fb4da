"""Nodes with supplies on a real ledger."""

from fleet.ledger.db.database import Database
from fleet.ledger.nodes import node_registry, node_rows, supplies
from fleet.model.access.actor import FLEET
from fleet.model.capacity.supply import Declarer, Supply
from fleet.services.base.context import Context
from tests.support.services import placement_setup


def declare(db: Database, node_id: int, *own: Supply) -> None:
    def work(conn):
        node_rows.lock(conn, node_id)
        supplies.declare(conn, node_id, own, Declarer.NODE)

    db.unit(work)


def node(ctx: Context, name: str, **counts: int) -> int:
    """A roomy node with custom resources that the API has declared."""
    node_id = placement_setup.node(ctx.database, ctx, name)
    set_counts(ctx, name, **counts)
    return node_id


def set_counts(ctx: Context, name: str, **counts: int | None) -> None:
    node_registry.update(ctx.database, name, {"backend": "simulated", "custom_resources": counts}, by=FLEET)
    ctx.views.peek()


def used(db: Database, name: str = "licence") -> dict[str, int]:
    """Return the use of a resource on the nodes that have some in use."""
    nodes = node_registry.listing(db, 1000)
    return {node.name: one.used for node in nodes for one in node.supplies if one.name == name and one.used}

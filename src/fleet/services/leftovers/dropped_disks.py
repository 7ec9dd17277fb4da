"""Keeping the file of a data disk that leaves the ledger because its domain lacks it."""

from collections.abc import Sequence
from typing import Final

from fleet.ledger.nodes import pool_nodes
from fleet.ledger.plan import Plan
from fleet.ledger.records.events import Event
from fleet.model.access.actor import Actor
from fleet.model.disks import Disk
from fleet.model.errors import Conflict
from fleet.model.storage.leftovers import AsideReason
from fleet.services.base.context import NodeAccess
from fleet.services.leftovers.questions import Inquiry
from fleet.services.operations.engine.submit import submit

SET_ASIDE: Final = "dropped disk set aside"


def set_aside(ctx: NodeAccess, node_id: int, uuid: str, disks: Sequence[Disk], by: Actor) -> list[str]:
    """Call this before the ledger forgets the disks. Return a sentence about each file, for the operator."""
    node = next(iter(pool_nodes.listing(ctx.database, node_id)), None)
    if node is None:  # a simulated disk has no content
        return []
    notes = []
    for disk in disks:
        try:
            path = Inquiry(ctx).set_aside(node, uuid, disk, AsideReason.DROPPED.suffix(ctx.new_uuid()))
        except Conflict as error:
            raise Conflict(f"disk {disk.name} cannot be set aside, so it stays listed: {error.detail}") from error
        if path is not None:
            on_instance = Event("instance", uuid, SET_ASIDE, {"disk": disk.name}, "warning", by=by)
            on_node = Event("node", node.name, SET_ASIDE, {"disk": disk.name, "path": path}, "warning", by=by)
            submit(ctx, Plan(events=(on_instance, on_node)))
            notes.append(f"disk {disk.name} was set aside as {path}; `fleet storage leftovers` lists it")
    return notes

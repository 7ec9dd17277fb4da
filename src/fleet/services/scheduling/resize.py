"""Resizing: another size for an instance, where it is when the increase fits there, else on another node.

Growth in place is done in the ledger when this returns; a move is begun, and whoever carries it out settles or aborts
it (`ledger/capacity/moves.py`). What makes the size true on a node is not done here.
"""

from __future__ import annotations

from fleet.model.errors import InvalidRequest
from fleet.model.request import AMOUNT_MAX, CPUS_MAX, PlacementRequest, Reason
from fleet.model.resources import Amounts
from fleet.services.context import Context
from fleet.services.scheduling import reschedule
from fleet.services.scheduling.place import Refusal
from fleet.services.scheduling.reschedule import Chosen

BOUNDS = {"cpus": (1, CPUS_MAX), "memory_mb": (1, AMOUNT_MAX), "disk_gb": (0, AMOUNT_MAX)}


def resize(ctx: Context, instance_uuid: str, target: Amounts) -> Chosen | Refusal:
    """Bring an instance to `target` (vCPUs, memory and disk as its owner counts them, without overhead).

    Its own node is judged by the increase alone, comes first, and is exempt from rules and a cordon; any other holds
    all of the new size, under the rules that the instance was made with. GPUs and sleep stay as they are.

    Raises:
        NotFound, Conflict: as `replacing.subject`; InvalidRequest: an amount is out of bounds.
    """
    who, holds, request = resize_request(ctx, instance_uuid, target)
    if holds == who.charge.amounts:
        return Chosen(who.charge.node_id, who.node, None, moves=False)
    return reschedule.place_again(ctx, who, request, holds=holds)


def resize_request(
    ctx: Context, instance_uuid: str, target: Amounts
) -> tuple[reschedule.Subject, Amounts, PlacementRequest]:
    """Return the instance, what its charge is to hold, and what is asked.

    Raises:
        NotFound, Conflict, InvalidRequest: as `resize`.
    """
    problems = [
        {"field": name, "message": f"must be {least} to {most}, got {getattr(target, name)}"}
        for name, (least, most) in BOUNDS.items()
        if not least <= getattr(target, name) <= most
    ]
    if problems:
        raise InvalidRequest("; ".join(f"{item['field']} {item['message']}" for item in problems), errors=problems)
    who = reschedule.subject(ctx, instance_uuid)
    holds = who.holds(target)
    return who, holds, reschedule.question(ctx, who, Reason.RESIZE, holds)

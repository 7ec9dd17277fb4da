"""Choosing where a migration or an evacuation goes: a node that an operator names, or the best one that fits.

The destination is held in the ledger when this returns; whoever carries the move out settles or aborts it
(`ledger/capacity/moves.py`). A refusal marks nothing: where a drain names destinations, no room
there says nothing about others.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Final

from fleet.ledger.nodes import node_registry
from fleet.ledger.plan import Plan
from fleet.ledger.records.events import Event
from fleet.model.arch import effective_arch
from fleet.model.errors import Conflict
from fleet.model.request import PlacementRequest, Reason
from fleet.placement.ask import MOVES
from fleet.placement.rules.enforced import Constraints
from fleet.services.context import Context
from fleet.services.scheduling import reschedule
from fleet.services.scheduling.place import Candidate, Refusal
from fleet.services.scheduling.reschedule import Chosen, Completed, Subject, as_it_is

OVERRIDDEN: Final = "placement rules overridden by a named destination"


def choose_destination(
    ctx: Context,
    instance_uuid: str,
    *,
    reason: Reason = Reason.MIGRATE,
    node: str | None = None,
    destinations: Sequence[str] | None = None,
    completed: Completed = as_it_is,
) -> Chosen | Refusal:
    """Hold a destination for an instance; never the node that it is on.

    `node`: an operator names it, which overrides labels, rules and affinity that the instance was made with (recorded),
    but neither room nor the node's state. `destinations` restrict the choice: None any, empty none.

    `completed` as in `replacing.place_again`.

    Raises:
        NotFound: no such instance; Conflict: as `replacing.subject`, or `node` is where the instance is.
    """
    assert reason in MOVES, "a move has a reason of its own"
    who, request = move_request(ctx, instance_uuid, reason, node=node, destinations=destinations)
    if node is None:
        return reschedule.place_again(ctx, who, request, completed=completed)
    brings = Constraints.of(PlacementRequest.model_validate(who.instance.request), ())

    def past_rules(on: Candidate, plan: Plan) -> Plan:
        overridden = Event("instance", who.instance.uuid, OVERRIDDEN, {"node_id": on.node_id}, "warning")
        events = plan.events if brings is None else (*plan.events, overridden)
        return completed(on, replace(plan, guards=replace(on.guards, rules=None), events=events))

    told = {"named": True, "overridden": _overridden(who)}
    return reschedule.place_again(ctx, who, request, completed=past_rules, told=told)


def move_request(
    ctx: Context,
    instance_uuid: str,
    reason: Reason,
    *,
    node: str | None = None,
    destinations: Sequence[str] | None = None,
) -> tuple[Subject, PlacementRequest]:
    """Return the instance and what its move asks: what it was made with, or no more than the named node.

    Raises:
        NotFound, Conflict: as `choose_destination`.
    """
    who = reschedule.subject(ctx, instance_uuid)
    if node is not None and node == who.node:
        raise Conflict(f"the instance is {who.instance.state} on node {node}: a move goes to another node")
    changed: dict[str, Any] = {"destinations": None if destinations is None else list(destinations)}
    if not who.instance.request.get("arch") and (source := node_registry.get(ctx.database, who.node)):
        # The request left the architecture open, but the guest now has that of its node.
        changed["arch"] = effective_arch(source.arch)
    if node is not None:
        metadata = {
            key: value for key, value in (who.instance.request.get("metadata") or {}).items() if key != "affinity"
        }
        changed |= {"placement": {"node": node}, "placement_rules": [], "affinity": None, "metadata": metadata or None}
    return who, reschedule.question(ctx, who, reason, **changed)


def _overridden(who: Subject) -> list[str]:
    """Return which wishes of the instance a named destination overrides."""
    made = who.instance.request
    given = {
        "placement.node": (made.get("placement") or {}).get("node"),
        "placement.labels": (made.get("placement") or {}).get("labels"),
        "placement_rules": made.get("placement_rules"),
        "affinity": made.get("affinity") or (made.get("metadata") or {}).get("affinity"),
    }
    return [name for name, value in given.items() if value]

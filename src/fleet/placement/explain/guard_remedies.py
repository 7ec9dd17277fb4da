"""Remedies for a request that the stages ranked but the capacity guard refused.

A decision verifies that a node fits. Decisions do not see the payer (a claim, or the cluster's unclaimed side), so its
capacity is checked against the figures that the guard reported.
"""

from collections.abc import Mapping, Sequence
from typing import Any

from fleet.model.decision import Decision
from fleet.model.request import Placement, PlacementRequest, Reason
from fleet.placement.explain.counterfactuals import Remedy, register_node, remedies
from fleet.placement.explain.explanation import amounts_text, counted
from fleet.placement.explain.relaxations import AMOUNT_MIN, Edit, can_shrink, change_of, updated
from fleet.placement.pipeline import decide
from fleet.placement.snapshot import Snapshot


def of_guard(
    request: PlacementRequest, snapshot: Snapshot, decision: Decision, note: Mapping[str, Any]
) -> Sequence[Remedy]:
    """Return the remedies for the guard's last refusal, a note of the walk. It is empty after mere contention."""
    if decision.refused:
        return remedies(request, snapshot, decision.seed, decision)
    if note.get("failing_stage") in {"claim", "cluster"}:
        if any(figure["exceeded"] for figure in note["dimensions"]):
            return _of_payer(request, snapshot, decision, note)
    elif note and request.reason is Reason.FORK:
        # Forks skip the stages, so run them on its node now. Like the guard, ignore the fork's other constraints.
        fields = {"placement_rules": (), "affinity": None, "metadata": None, "region": "", "arch": "", "instance": None}
        pinned = updated(request, {**fields, "reason": Reason.CREATE, "placement": Placement(node=note["node"])})
        decision = decide(pinned, snapshot, decision.seed)
        if decision.refused:
            unpin = change_of("placement.node", note["node"])
            return [one for one in remedies(pinned, snapshot, decision.seed, decision) if unpin not in one.change]
    return [Remedy.of([Edit("try again in a second", [{"action": "retry", "seconds": 1}])], decision)]


def _of_payer(
    request: PlacementRequest, snapshot: Snapshot, ranking: Decision, note: Mapping[str, Any]
) -> list[Remedy]:
    payer, found, edits = note["failing_stage"], [], []
    exceeded = {figure["dimension"]: figure for figure in note["dimensions"] if figure["exceeded"]}
    lacking = {name: int(figure["shortfall"]) for name, figure in exceeded.items()}
    wanted = {name: getattr(request, name) for name in lacking}

    less = {name: wanted[name] - lacking[name] for name in lacking}
    if request.reason is not Reason.CREATE:
        # The guard ignores a dimension that does not grow, even if the payer is over its limit.
        less = {name: max(less[name], wanted[name] - int(exceeded[name]["requested"])) for name in less}
    if can_shrink(request) and all(less[name] >= AMOUNT_MIN[name] for name in less):
        smaller = decide(updated(request, less), snapshot, ranking.seed)
        if not smaller.refused:
            text = " and ".join(f"{counted(less[name], name)} instead of {wanted[name]}" for name in less)
            changes = [change_of(name, wanted[name], less[name]) for name in less]
            found.append(Remedy.of([Edit(f"ask for {text}", changes)], smaller))

    free = {
        one["dimension"]: one["limit"] - one["used"] for one in note.get("unclaimed", ()) if one["limit"] is not None
    }
    if payer == "claim" and note.get("unclaimed") and all(lacking.get(name, 0) <= free[name] for name in free):
        limits = [(name, int(one["limit"]), int(one["limit"]) + lacking[name]) for name, one in exceeded.items()]
        text = " and ".join(f"from {old} to {counted(new, name)}" for name, old, new in limits)
        changes = [{"action": "grow-claim", **change_of(f"limit_{name}", old, new)} for name, old, new in limits]
        edits.append(Edit(f"grow the namespace's claim {text}: the cluster has that much unclaimed", changes))
    if payer == "cluster" and all(note.get("idle", {}).get(name, 0) >= lacking[name] for name in lacking):
        text = f"shrink or delete claims by {amounts_text(lacking)}: that much of what they reserve is not used"
        edits.append(Edit(text, [{"action": "shrink-claims", "frees": lacking}]))
    if all(figure["requested"] <= figure["limit"] for figure in exceeded.values()):
        owner = "the namespace" if payer == "claim" else "namespaces without a claim"
        text = f"wait until instances of {owner} that hold {amounts_text(lacking)} have gone"
        edits.append(Edit(text, [{"action": "wait", "payer": payer, "frees": lacking}]))
    found += [Remedy.of([edit], ranking, name_node=False) for edit in edits]

    # A new node adds to the cluster's capacity, wherever the instance then runs.
    larger = updated(request, {name: max(wanted[name], lacking[name]) for name in lacking})
    if payer == "cluster" and (edit := register_node(larger, snapshot.frame, ranking.seed)):
        found.append(Remedy.of([edit], None))
    return found

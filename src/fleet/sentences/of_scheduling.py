"""The events of placements: their results, and the steps of a decision."""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Final

from fleet.placement.explain.ruled_out import predicate, stage_words
from fleet.sentences.template import Payload, Sentence, either, fill, with_phrase
from fleet.sentences.values import abridged, counted, words

_PURPOSES: Final = {"resize": "resize", "migrate": "migration", "evacuate": "evacuation"}
_PAYERS: Final = {
    "quota": "the namespace's quota",
    "claim": "the namespace's claim",
    "cluster": "the capacity outside the claims",
    "reserve": "the capacity outside the failure reserve",
}
# The steps that every placement has, and those that another event repeats.
_ROUTINE: Final = frozenset(
    {
        "started scheduling",
        "schedule inputs",
        "instance placement denied",
        "instance resized where it is",
        "instance move settled",
        "instance placement released",
    }
)


def is_routine_step(message: str, payload: Payload) -> bool:
    if message.startswith("schedule at stage "):
        return not _count_of(payload, "dropped") and not _count_of(payload, "would_drop")
    if message == "schedule have highest affinity":
        return not _count_of(payload, "requested_affinity")
    return message in _ROUTINE


def _count_of(payload: Payload, field: str) -> int:
    """A list of nodes may be cut short or hidden, and then has a total."""
    total: int = payload.get(f"{field}_total") or len(payload.get(field) or ())
    return total


def _nodes(names: Sequence[str], total: int) -> str:
    """Return `2 nodes (a, b)`, or the name of the only one."""
    if not names:
        return counted(total, "node")
    return names[0] if total == 1 else f"{total} nodes ({abridged(names, total)})"


def _with_candidates(template: str) -> Sentence:
    def write(payload: Payload) -> str:
        candidates = _nodes(payload.get("candidates", ()), _count_of(payload, "candidates"))
        return fill(template, payload, candidates=candidates)

    return write


def _drops(payload: Payload, field: str) -> str:
    names: dict[str, list[str]] = defaultdict(list)
    for node, drop in payload.get(field, {}).items():
        names[drop["reason"]].append(node)
    totals = {reason: len(nodes) for reason, nodes in names.items()} | payload.get(f"{field}_by_reason", {})
    return "; ".join(
        f"{_nodes(names[reason], total)}, because {_meaning(payload['stage'], reason)}"
        for reason, total in totals.items()
    )


def _meaning(stage: str, code: str) -> str:
    from fleet.placement.stage import all_stages  # noqa: PLC0415 - it loads NumPy, which most events do not need

    reasons = [reason for named in all_stages() if named.name == stage for reason in named.stage.reasons]
    return next((reason.meaning for reason in reasons if reason.code == code), words(code))


def _at_stage(payload: Payload) -> str:
    if payload.get("overridden"):
        drops = _drops(payload, "would_drop")
        return fill("A preference was set aside[ that would rule out {drops}]", payload, drops=drops)
    drops = _drops(payload, "dropped")
    if drops:
        return f"Ruled out: {drops}"
    return f"No remaining node {predicate(stage_words(payload['stage']), 1)}"


def _turned_down(payload: Payload) -> str:
    if payload.get("ineligible"):
        return fill("{node|A node} could no longer take it: {ineligible:words}", payload)
    payer = _PAYERS.get(payload.get("failing_stage", ""))
    if payer:
        return fill("There was no room in {payer}[: not enough {dimensions:lacking}]", payload, payer=payer)
    return fill("{node|A node} had no room when it was asked[: not enough {dimensions:lacking}]", payload)


def _placed(payload: Payload) -> str:
    if "previous_node" in payload:
        template = "{previous_node} did not create the instance, so it went to {node|another node}[: {reason}]"
        return fill(template, payload)
    wait = " after a wait for room" if payload.get("waited") else ""
    return fill("The instance was placed[ on {node}][ with {*:size}]", payload) + wait


def _ranking(payload: Payload) -> str:
    if payload.get("rank"):
        return fill("The node was choice {rank}[ of {candidates_total}]", payload)
    return f"{_nodes(payload.get('candidates', ()), _count_of(payload, 'candidates'))} remained in the ranking"


SENTENCES: Final[Mapping[str, Sentence]] = {
    # Steps
    "started scheduling": "The search for a node began",
    "schedule inputs": "The request was read[: {*:requested}]",
    "schedule forced candidates": _with_candidates("The request allowed only {candidates}"),
    "schedule initial candidates": _with_candidates("The search began with {candidates}"),
    "schedule candidate <node> lacks metrics, aborting": (
        "The requested node[ {lacks_metrics}] is unknown or has stopped reporting"
    ),
    "schedule could not read the capacity counters": "No node could be chosen, because the database did not answer",
    "schedule at stage <stage>": _at_stage,
    "schedule has no candidates at stage <stage>, aborting": "No node was left",
    "schedule have highest affinity": _with_candidates(
        "{candidates} had the highest affinity[, with a score of {highest_affinity}]"
    ),
    "schedule keeping affinity despite transient load": (
        "The nodes with the preferred neighbours are busy just now, but were kept"
    ),
    "schedule have lowest cpu load": _with_candidates("{candidates} had the lowest load"),
    "schedule ordered by strategy <name>": "The strategy {name} put the nodes in order",
    "schedule final candidates": _ranking,
    "schedule candidates over the load target left for last": _with_candidates(
        "{candidates} with a high load would be tried last"
    ),
    "schedule candidates on which creates failed left for last": _with_candidates(
        "{candidates} on which creates had failed would be tried last"
    ),
    "schedule candidates under pressure left for last": _with_candidates(
        "{candidates} under pressure would be tried last"
    ),
    "schedule candidate skipped, its ledger row was locked": (
        "{node|A node} was passed over, because another placement was using it"
    ),
    "schedule candidate skipped, a placement rule was broken meanwhile": (
        "{node|A node} was passed over, because a rule no longer held there"
    ),
    "schedule candidate admitted": "{node|The node} took the instance",
    "schedule events are not kept any more": "The steps of this decision are no longer kept",
    "instance placement denied": _turned_down,
    "schedule candidate refused by capacity guard": _turned_down,
    "no candidate admitted and some refused on demand alone, waiving demand guard": either(
        "node",
        "All nodes that fit are busy; {node} was chosen anyway",
        "All nodes that fit are busy; they were tried anyway",
    ),
    # Refusals
    "schedule failed, every candidate refused by capacity guard": (
        "The request was refused at the final check for room[: {message:summary}]"
    ),
    "schedule failed, insufficient resources": with_phrase(
        "No node had room[ for the {phrase}][: {message:summary}]", "reason", _PURPOSES
    ),
    "schedule failed, affinity unsatisfiable": "No node had the required neighbours[: {message:summary}]",
    "schedule failed, affinity unsatisfied": "No node satisfied the rules[: {message:summary}]",
    "schedule failed, node not found": "The requested node was not found[: {message:summary}]",
    "schedule failed, no eligible node": "No node could take the instance[: {message:summary}]",
    "schedule failed, no candidate admitted in time": "No node was chosen in time, because of other placements",
    # Results
    "instance placed": _placed,
    "instance move begun": "{node|A node} was chosen for the move[ from {from_node}]",
    "instance resized where it is": "{node|Its node} has room for the new size",
    "instance move settled": "The room on the former node was given back",
    "instance move aborted": "The move was given up, and the instance stays on its node[: {reason}]",
    "instance waits for capacity": "The instance waits for room[ for up to {seconds:duration}][: {reason:summary}]",
    "instance wait for capacity expired": "The instance gave up waiting for room[: {reason:summary}]",
    "instance placed without capacity guard": (
        "The instance was placed without a check for room, because {node|its node} has no limits yet"
    ),
    "instance placement write failed": "The placement[ on {node}] was not stored[: {error}]",
    "instance placement release failed": "The room[ on {node}] was not given back[: {error}]",
    "instance placement released": "Its room[ on {node}] was given back[: {*:size}]",
    "placement rules overridden by a named destination": "The requested destination breaks the instance's rules",
    "placement recorded despite exceeding capacity guard": (
        "A guest that was found on {node|its node} takes the node over its limit[ of {dimensions:lacking}]"
    ),
    "placement admitted over namespace capacity claim": (
        "The placement[ on {node}] takes the namespace over its claim[ of {claim_dimensions:lacking}]"
    ),
    "instance could not restart after the loss of its node": (
        "If {node|its node} fails, no other node has room to restart the instance"
    ),
    "replica would wait after the loss of its node": (
        "If its node fails, the instance or a sibling waits, because siblings hold all other nodes"
    ),
    "instance breaks a constraint of a neighbour": (
        "The instance's {cause|arrival} broke a rule of {name|another instance}"
    ),
    "constraint broken by a neighbour": "The {cause|arrival} of {name|another instance} broke a rule of the instance",
    "deprecated weighted affinity specification accepted": (
        "The affinity uses weights, which are deprecated; they were read as preferences"
    ),
    "fork forced past the capacity guard": "An admin forced the fork, without a check for room",
}

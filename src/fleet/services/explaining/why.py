"""Explains why an instance is on its node, from the last decision of its create. Later moves are only mentioned."""

from collections.abc import Iterator, Sequence
from typing import Any, Final, NamedTuple

from pydantic import BaseModel

from fleet.ledger.records import events
from fleet.ledger.records.events import EventFilter, EventView
from fleet.ledger.records.history import decisions
from fleet.ledger.records.history.decisions import DecisionRow
from fleet.ledger.records.instances import InstanceView
from fleet.model.base.json_schemas import IsoTime
from fleet.model.base.timestamps import iso
from fleet.model.lifecycle import Origin
from fleet.model.scheduling.walk_outcome import WalkOutcome
from fleet.model.spelling import did_you_mean
from fleet.placement.explain import affinity_answer
from fleet.placement.explain.explanation import abbreviate, counted
from fleet.placement.formats.record import decode_decision
from fleet.services.base.context import Context
from fleet.services.base.similar_names import similar_nodes
from fleet.services.explaining.decisions import readable_request, try_replay
from fleet.services.scheduling import placed_event, redaction, walk_events

TRIES_SHOWN_MAX: Final = 5


class WhyAnswer(BaseModel):
    """`verdict` is `nothing_asked`, `no_choice`, `expected_absent`, `scored`, `forced`, `not_placed` or `not_kept`.

    `facts` holds the data behind the sentences; null if the decision is not kept. `later` is the last move or resize.
    """

    instance: str
    node: str | None
    verdict: str = "not_kept"
    sentences: list[str] = []
    decision: str | None
    decided_at: IsoTime | None = None
    placed_on: str | None = None
    previous_node: str | None = None
    demand_waived: bool = False
    facts: dict[str, Any] | None = None
    later: dict[str, Any] | None = None


class _Sentence(NamedTuple):
    text: str
    for_tenants: bool = False  # it names no node but the instance's own


def why(ctx: Context, view: InstanceView, expected: str | None = None, *, hide_nodes: bool = False) -> WhyAnswer:
    """`expected` is the node on which the caller expected the instance. `hide_nodes` applies to the sentences."""
    answer = WhyAnswer(instance=view.uuid, node=view.node, decision=view.decision_id)
    if view.node_id is None and view.wait_reason:
        answer.verdict = "not_placed"
        answer.sentences = [
            f"It has not been placed: {view.wait_reason}. See `fleet decision show {view.decision_id}`."
        ]
        return answer
    placements = _newest(ctx, view, placed_event.MESSAGE)
    row = decisions.get(ctx.database, view.decision_id) if view.decision_id else None
    if row is not None:
        sentences = _from_decision(ctx, answer, row, placements, expected=expected, hide_nodes=hide_nodes)
    else:
        answer.placed_on = placements[0].payload.get("node") if placements else None
        texts = _without_decision(view, placements, ctx.configuration().decisions_retention_days)
        sentences = [_Sentence(text, for_tenants=True) for text in texts]
    if expected and not (answer.facts and answer.facts["expected"]):
        sentences.append(_Sentence(f"The result for {expected} is not known any more.", for_tenants=True))
    similar = similar_nodes(ctx.database, expected) if expected and not hide_nodes else []
    if similar:
        sentences.append(_Sentence(f"No node is called {expected}{did_you_mean(similar)}", for_tenants=False))
    changes = [*_newest(ctx, view, placed_event.MOVE_BEGUN), *_newest(ctx, view, placed_event.RESIZED)]
    if later := max(changes, key=lambda event: event.event_id, default=None):
        answer.later = {"message": later.message, "at": iso(later.at_us), "payload": dict(later.payload)}
        what = "A move to" if later.message == placed_event.MOVE_BEGUN else "A resize on"
        command = f"fleet decision show {later.payload.get('decision')} --events"
        text = f"{what} {later.payload.get('node')} began at {iso(later.at_us)}; see `{command}`."
        sentences.append(_Sentence(text, for_tenants=True))
    elif view.state == "deleted":
        sentences.append(_Sentence("It is deleted.", for_tenants=True))
    answer.sentences = [sentence.text for sentence in sentences if sentence.for_tenants or not hide_nodes]
    return answer


def _newest(ctx: Context, view: InstanceView, message: str) -> Sequence[EventView]:
    wanted = EventFilter(object_type="instance", object_id=view.uuid, message=message)
    return events.search(ctx.database, wanted, limit=10).events


def _from_decision(
    ctx: Context,
    answer: WhyAnswer,
    row: DecisionRow,
    placements: Sequence[EventView],
    *,
    expected: str | None,
    hide_nodes: bool,
) -> list[_Sentence]:
    """Fill in the fields of `answer` that come from its decision, and return their sentences."""
    placed = next((event.payload for event in placements if event.payload.get("decision") == row.id), {})
    answer.decided_at = iso(row.created_at)
    answer.demand_waived = walk_events.is_waived(row.walk)
    answer.placed_on = row.node
    answer.previous_node = placed.get("previous_node")
    stored = decode_decision(row.record)
    nodes = counted(stored.node_count, "node")
    texts = [f"Decision {row.id} chose {row.node or 'a node'} out of {nodes} at {answer.decided_at}."]
    if answer.previous_node:
        texts.append(f"It was redirected from {answer.previous_node}: {placed.get('reason') or 'unfit'}.")
    replayed = try_replay(ctx.database, row)
    if isinstance(replayed, str):
        texts.append(f"Only counts are available: {replayed}.")
        facts = affinity_answer.recorded_facts(stored, readable_request(row.request))
    else:
        facts = affinity_answer.affinity_facts(replayed, row.node or "", expected)
    answer.facts = facts
    answer.verdict = facts["verdict"]
    texts += affinity_answer.affinity_sentences(redaction.affinity_facts(facts) if hide_nodes else facts)
    if hide_nodes and facts["expected"] and facts["expected"] != facts["chosen"]:
        texts.append("Only the admin can see the result for the expected node.")
    return [*(_Sentence(text, for_tenants=True) for text in texts), *_tries(row)]


def _without_decision(view: InstanceView, placements: Sequence[EventView], days: int) -> Iterator[str]:
    if view.decision_id is None and view.origin is not Origin.CREATED:
        yield f"The instance was {view.origin} where its domain was, so the ledger has no decision for it."
    else:
        yield f"Its decision is not kept any more: DECISIONS_RETENTION_DAYS is {days}."
    if placements:
        yield f"It was placed on {placements[0].payload.get('node')} at {iso(placements[0].at_us)}."
    request = readable_request({**view.request, "namespace": view.namespace})
    if request and not affinity_answer.affinity_entries(request, "prefer_"):
        yield affinity_answer.NO_PREFERENCE
    if entries := affinity_answer.affinity_entries(request):
        yield f"The request has {', '.join(entries)}."
    yield "`fleet explain` with the flags of its create says where it would go now, and why."


def _tries(row: DecisionRow) -> Iterator[_Sentence]:
    """Say why nodes were passed over that may rank above the chosen one."""
    refusals = []
    for node, denial in walk_events.denials(row.walk).items():
        figures = map("{dimension} limit {limit}, used {used}, requested {requested}".format_map, denial["dimensions"])
        refusals.append(f"{node} at stage {denial['failing_stage']} ({'; '.join(figures) or 'no figures'})")
    if refusals:
        yield _Sentence(f"The guard refused {abbreviate(refusals, TRIES_SHOWN_MAX)}.")
    for outcome, text in {
        WalkOutcome.BUSY: "Skipped because another placement held the lock: {}.",
        WalkOutcome.RULE_BROKEN: "Skipped because another placement broke a rule: {}.",
        WalkOutcome.FAILING: "Nodes on which creates failed were left for last, such as {}.",
        WalkOutcome.PRESSED: "Nodes under pressure were left for last, such as {}.",
        WalkOutcome.NO_WORKER: "Nodes whose worker has never reported were left out, such as {}.",
        WalkOutcome.SIMULATED: "Simulated nodes, which boot no image, were left out, such as {}.",
        WalkOutcome.OVER_TARGET: "Nodes over their load target were left for last, such as {}.",
        WalkOutcome.TAKEN: "Better nodes went to concurrent creates, such as {}.",
    }.items():
        if nodes := {note.get("node") or note["first"] for note in row.walk if note.get("outcome") == outcome}:
            yield _Sentence(text.format(abbreviate(sorted(nodes), TRIES_SHOWN_MAX)))
    if walk_events.is_waived(row.walk):
        text = "No candidate under its load target admitted the instance, so the demand clause was waived."
        yield _Sentence(text, for_tenants=True)

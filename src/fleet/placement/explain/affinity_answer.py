"""Answers "was affinity ignored, or was there no choice?". The keys of the facts are in the reference:

docs/reference/explanations.md#the-answer-of---why
"""

import json
from collections import Counter
from collections.abc import Iterator, Mapping
from typing import Any, Final

import numpy as np

from fleet.model.request import PlacementRequest
from fleet.model.scheduling.decision import Decision
from fleet.placement.explain.audit import SHOWN_MAX, apply_step, figures, filter_steps, is_forced, scoring, trace_of
from fleet.placement.explain.explanation import abbreviate, counted, filters_where
from fleet.placement.formats.record import StoredDecision
from fleet.placement.stage import Filter

NAMES_MAX: Final = 8
NO_PREFERENCE: Final = "The request prefers no tags, so no node was scored."
Facts = dict[str, Any]


def affinity_entries(request: PlacementRequest | None, prefix: str = "") -> list[str]:
    """Return entries such as `prefer_with_tag role=web`."""
    form = request.affinity_spec.form() if request and request.affinity_spec else {}
    return [f"{name} {entry}" for name, entries in form.items() if name.startswith(prefix) for entry in entries]


def recorded_facts(decision: Decision | StoredDecision, request: PlacementRequest | None) -> Facts:
    """Return the facts that follow from counts alone."""
    filters = filters_where(lambda stage: not stage.sheds_load)
    dropped = {stage: sum(reasons.values()) for stage, reasons in decision.counts.items()}
    before = {stage: dict(reasons) for stage, reasons in decision.counts.items() if stage in filters}
    scored = decision.node_count - sum(dropped[stage] for stage in before)
    preferred = affinity_entries(request, "prefer_")
    required = affinity_entries(request, "require_")
    verdict = "nothing_asked" if not preferred else "no_choice" if scored == 1 else "scored"
    return {
        "verdict": "forced" if request and is_forced(request) else verdict,
        "judged": decision.node_count,
        "scored": scored,
        "before": before,
        "strategy": decision.strategy,
        "ranked": len(decision.ranked_indices) if isinstance(decision, Decision) else decision.ranked_count,
        "preferred": preferred,
        "required": required,
        "constraints": before.get("affinity_constraints", {} if required else None),
        "winners_total": scored - dropped.get("affinity", 0) if preferred else 0,
        "winners": [],
        "highest": None,
        "tiers": {},
        "shed": {},
        "less_busy": 0,
        "yielded": [],
        "chosen": None,
        "expected": None,
    }


def affinity_facts(decision: Decision, chosen: str, expected: str | None = None) -> Facts:
    """Return all facts of a replayed decision. `chosen` admitted the instance; it need not rank first."""
    trace = trace_of(decision)
    facts = recorded_facts(decision, trace.query.request)
    facts["yielded"] = [step.stage.name for step in filter_steps(trace, sheds_load=False) if step.overridden]
    facts["chosen"] = _node_facts(decision, chosen)
    if expected is not None:
        facts["expected"] = _node_facts(decision, expected)
        if facts["verdict"] == "scored" and facts["expected"]["score"] is None:
            facts["verdict"] = "expected_absent"
    scored, scores = scoring(trace)
    if scored:
        tiers = Counter(scores[scored.before].tolist())
        facts["highest"] = max(tiers)
        # The node of a resize is kept whatever its score.
        if trace.query.resize_home < 0 and scores[scored.after].min() < facts["highest"]:
            facts["yielded_to_pressure"] = True
        facts["tiers"] = {str(score): tiers[score] for score in sorted(tiers, reverse=True)}
        facts["winners"] = [trace.names[at] for at in np.flatnonzero(scored.after)[:SHOWN_MAX]]
        losers = scored.before & ~scored.after
        for step in filter_steps(trace, sheds_load=True):
            losers, _ = apply_step(step, losers)
            if step.overridden and (counts := apply_step(step, scored.after)[1]):
                facts["shed"][step.stage.name] = counts
        facts["less_busy"] = int(losers.sum()) if facts["shed"] else 0
    return facts


def _node_facts(decision: Decision, node: str) -> Facts:
    trace = trace_of(decision)
    at = trace.frame.nodes.index.get(node)
    facts: Facts = {"node": node, "judged": at is not None, "dropped": None, "place": None, "over_target": False}
    facts |= {"score": None, "neighbours": 0, "considered": []}
    if at is None:
        return facts
    for place in np.flatnonzero(decision.ranked_indices == at).tolist():
        facts |= {"place": place + 1, "over_target": bool(decision.over_demand[place])}
    for step in (step for step in trace.steps if step.before[at]):
        stage = step.stage.stage
        if not isinstance(stage, Filter):
            found = figures(trace, step, at)
            facts |= {"score": found["score"], "neighbours": found["instance_count"], "considered": found["considered"]}
        elif not step.after[at]:
            facts["dropped"] = {
                "stage": step.stage.name,
                "reason": step.reason_at(at).code,
                "meaning": step.reason_at(at).meaning,
                "capacity": stage.capacity,
                "sheds_load": stage.sheds_load,
                "figures": figures(trace, step, at),
            }
    return facts


def affinity_sentences(facts: Facts) -> Iterator[str]:
    """Put the facts into words, the answer first. Names and node details are optional."""
    scored = counted(facts["scored"], "node")
    best = facts["winners_total"]
    names = f" ({abbreviate(facts['winners'], NAMES_MAX, best)})" if facts["winners"] else ""
    if facts["verdict"] == "forced":
        yield "There was no choice: the request named its node or destinations, or was a fork."
    elif facts["verdict"] == "nothing_asked":
        yield NO_PREFERENCE
    elif facts["verdict"] == "no_choice":
        yield f"There was no choice: only one node was left to score{names}, so affinity had no effect."
    elif facts.get("yielded_to_pressure"):
        yield f"Affinity yielded to pressure: only nodes under pressure had the highest score, {facts['highest']}."
    elif best == facts["scored"]:
        yield f"Affinity made no difference: all {scored} had the same score."
    else:
        yield f"Affinity was honoured: {best} of {scored} had the highest score{names}."
    if len(facts["tiers"]) > 1:
        tiers = [f"{score} ({counted(count, 'node')})" for score, count in facts["tiers"].items()]
        yield f"Scores: {abbreviate(tiers, NAMES_MAX)}."
    if facts["required"]:
        yield f"The request has {', '.join(facts['required'])}."
    if facts["before"]:
        dropped = facts["judged"] - facts["scored"]
        yield f"Filters dropped {dropped} of {facts['judged']} nodes: {_counts_text(facts['before'])}."
    chosen = facts["chosen"]
    expected = facts["expected"]
    if chosen and chosen["judged"] and (expected or facts["preferred"]):
        yield from _node_sentences(chosen, facts)
    if expected and expected != chosen:
        yield from _node_sentences(expected, facts)
    if facts["shed"]:
        yield f"Every node with the highest score was busy: {_counts_text(facts['shed'])}."
        yield f"Affinity took precedence over {counted(facts['less_busy'], 'less busy node')}."
    if facts["yielded"]:
        yield f"No suitable node satisfied {', '.join(facts['yielded'])}, so this preference was ignored."


def _node_sentences(node: Facts, facts: Facts) -> Iterator[str]:
    name = node["node"]
    if not node["judged"]:
        yield f"{name} was not registered at that time."
    if node["score"] is not None:
        parts = [
            f"{one['instance_uuid']} {one['contribution']:+d} ({', '.join(one['matched'])})"
            for one in node["considered"]
        ]
        neighbours = abbreviate(parts, NAMES_MAX, node["neighbours"]) or "no instance there has a matching tag"
        yield f"{name} scored {node['score']}: {neighbours}."
    if drop := node["dropped"]:
        values = ", ".join(f"{key} {json.dumps(value, default=float)}" for key, value in drop["figures"].items())
        yield f"{drop['stage']} dropped {name} for {drop['reason']}: {drop['meaning']} ({values})."
        if drop["capacity"] and not drop["sheds_load"]:
            yield "The cause is capacity, not affinity."
    elif node["place"] and facts["ranked"] > 1:
        late = "; it was over its load target and therefore left for last" if node["over_target"] else ""
        yield f"Strategy {facts['strategy']} gave {name} rank {node['place']} of {facts['ranked']}{late}."


def _counts_text(counts: Mapping[str, Mapping[str, int]]) -> str:
    return ", ".join(f"{count} at {stage} ({reason})" for stage in counts for reason, count in counts[stage].items())

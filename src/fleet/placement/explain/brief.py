"""A refusal in a few plain sentences. They are made for each answer, and are not stored."""

from collections import Counter
from typing import Final, NamedTuple

import numpy as np

from fleet.model.capacity.resources import DIMENSIONS, amount_text, noun_of
from fleet.model.scheduling.decision import Decision
from fleet.model.storage.storage_pools import pool_of
from fleet.placement import stocks
from fleet.placement.columns import COLUMN_MAX, Ints
from fleet.placement.explain import cells, explanation
from fleet.placement.explain.ruled_out import listed, predicate, reason_words
from fleet.placement.stages import resources
from fleet.placement.stages.cpu_max_per_instance import OVER_MAXIMUM
from fleet.placement.trace import DecisionTrace

CAUSES_MAX: Final = 5
_AMOUNT_STAGES: Final = frozenset(
    {
        "cpu_max_per_instance",
        "sufficient_idle_cpu",
        "sufficient_idle_memory",
        "sufficient_free_disk",
        "instance_slots",
        "gpu",
    }
)
_AMOUNT_REASONS: Final = frozenset({resources.TOO_LITTLE.code, resources.POOL_FULL.code})


class Brief(NamedTuple):
    cause: str  # what is short, and on how many nodes; it names no node, so every tenant may read it
    closest: str | None  # how near the best node came


def brief_of(decision: Decision) -> Brief | None:
    """None: the decision is no refusal, or no stage has run, and its summary is one sentence already."""
    if not (decision.refused and decision.counts):
        return None
    trace = decision.evidence
    assert isinstance(trace, DecisionTrace)
    opening, detail = trace.refusal_text
    if decision.code == "unknown_image":
        return Brief(as_sentence(opening), None)
    only = _only_candidate(trace)
    cause = _of_all_nodes(decision) if only is None else _of_one_node(decision, trace, only)
    if decision.code == "labels_unmatched":
        return Brief(f"{cause} The selector {opening}.", None)
    if decision.code == "no_gpu_nodes":
        return Brief(f"{cause} No open node offers such GPUs.", None)
    if decision.stage in {"image", "failure_reserve", "held_room"} and detail:
        return Brief(f"{cause} {as_sentence(detail)}", None)

    lacks_amounts = decision.stage in {*_AMOUNT_STAGES, resources.NAME}
    at = _closest_node(trace) if lacks_amounts or not detail else None
    if only is not None and decision.stage in _AMOUNT_STAGES:
        at = only
    lack = None if at is None else _lack_text(trace, at)
    if at is None or lack is None:
        remark = detail or explanation.other_kind(trace.query, trace.frame)
        return Brief(cause, as_sentence(remark) if remark else None)
    subject = f"The closest is {trace.names[at]}, which" if only is None else f"Node {trace.names[at]}"
    hopeless = " Waiting cannot help." if lacks_amounts and not decision.transient else ""
    return Brief(cause, f"{subject} {lack}.{hopeless}")


def as_sentence(text: str) -> str:
    """A first word that may be the name of a node keeps its case."""
    first, _, rest = text.partition(" ")
    if first in {"a", "asked:", "for", "image", "no", "on", "pool", "the"}:
        first = first.capitalize()
    return f"{first} {rest}."


def _lack_text(trace: DecisionTrace, at: int) -> str | None:
    """Return `lacks 3 vCPUs`. If it lacks only one thing, add how much of that is free."""
    query = trace.query
    frame = trace.frame
    lacking = explanation.lacking_on(query, frame, at)
    excess_cpus = int(_above_cpu_maximum(trace)[at])
    if excess_cpus > lacking.get("cpus", 0):
        return f"allows one instance at most {amount_text(query.request.cpus - excess_cpus, 'cpus')}"
    if not lacking:
        return None
    text = f"lacks {listed([amount_text(amount, name, query.gpus.profile) for name, amount in lacking.items()])}"
    free = {name: frame.headroom(name)[at] for name in DIMENSIONS}
    stock = stocks.of_node(frame, at)
    in_cells = set()
    for need in query.request.resource_needs:
        supplies = stock.supplies_for(need)
        if need.local and any(supply.cell is not None for supply in supplies):
            in_cells.add(need.resource)
        else:
            free[need.resource] = sum(supply.free for supply in supplies)
    if in_cells >= lacking.keys():
        return f"{text} in the NUMA cell that the guest would get"
    name, *others = lacking
    if others or name not in free:
        return text
    balance = amount_text(abs(int(free[name])), name).partition(" of ")[0]
    return f"{text} ({balance} free)" if free[name] >= 0 else f"{text} (it is {balance} short already)"


def _only_candidate(trace: DecisionTrace) -> int | None:
    query = trace.query
    if query.is_fork:
        return query.fork_home
    if query.pin >= 0:
        return query.pin
    if query.resize_home >= 0 and query.destinations is not None and query.destinations.sum() == 1:
        return int(query.destinations.argmax())
    return 0 if len(trace.frame) == 1 else None


def _of_one_node(decision: Decision, trace: DecisionTrace, at: int) -> str:
    query = trace.query
    if at == query.source:
        return "The instance is on that node already." if query.is_pinned else "There is no other node."
    if at in {query.resize_home, query.fork_home}:
        subject = "The instance's node"
    else:
        subject = "The requested node" if query.is_pinned else "The only node"
    step = next(step for step in trace.steps if step.before[at] and not step.after[at])
    reason = step.reason_at(at)
    if step.stage.name in {*_AMOUNT_STAGES, resources.NAME}:
        return f"{subject} {predicate(_words(decision, step.stage.name, reason.code), 1)}."
    return f"{subject} cannot take it: {reason.meaning}."


def _of_all_nodes(decision: Decision) -> str:
    totals: Counter[str] = Counter()
    for stage, reasons in decision.counts.items():
        for reason, count in reasons.items():
            totals[_words(decision, stage, reason)] += count
    causes = totals.most_common()
    if len(causes) > CAUSES_MAX:
        others = sum(count for _, count in causes[CAUSES_MAX - 1 :])
        causes[CAUSES_MAX - 1 :] = [("ruled out for other reasons", others)]
    clauses = [f"{'all' if len(causes) == 1 else count} {predicate(words, count)}" for words, count in causes]
    return f"None of the {decision.node_count} nodes can take it: {listed(clauses)}."


def _words(decision: Decision, stage: str, reason: str) -> str:
    pools = " or ".join(filter(None, map(pool_of, decision.short_resources)))
    others = " or ".join(noun_of(name) for name in decision.short_resources if not pool_of(name))
    specific = {
        resources.POOL_MISSING.code: pools and f"without pool {pools}",
        resources.POOL_OFFLINE.code: pools and f"with pool {pools} offline",
        resources.POOL_NEARLY_FULL.code: pools and f"with pool {pools} nearly full",
        resources.POOL_FULL.code: pools and f"short of disk in pool {pools}",
        resources.TOO_LITTLE.code: others and f"short of {others}",
        resources.UNDECLARED.code: "without a requested resource",
    }
    return specific.get(reason) or reason_words(stage, reason)


def _above_cpu_maximum(trace: DecisionTrace) -> Ints:
    """Return by how many vCPUs the instance is larger than each node allows."""
    is_above = trace.masks().get("cpu_max_per_instance", {}).get(OVER_MAXIMUM.code, trace.frame.mask([]))
    return np.where(is_above, trace.query.request.cpus - trace.frame.sample.column("cpu_max_per_instance"), 0)


def _closest_node(trace: DecisionTrace) -> int | None:
    """Return the node that lacks least, among the nodes that lack only known amounts."""
    query = trace.query
    frame = trace.frame
    lacking = explanation.shortfalls(query, frame)
    lacking[0] = np.maximum(lacking[0], _above_cpu_maximum(trace))
    near = lacking.max(axis=0) <= COLUMN_MAX
    for drop in explanation.all_drops(query, frame):
        is_amount = drop.stage in _AMOUNT_STAGES or drop.reason in _AMOUNT_REASONS
        if drop.stage != "failure_reserve" and (not is_amount or drop.reason.startswith("unknown_")):
            near &= ~drop.nodes
    distance = explanation.distance(query, lacking)
    available = [(need.amount, most) for need, most in cells.most(query, frame).items() if not need.only_with]
    if query.gpus.count:
        available.append((query.gpus.count, frame.gpus.free(query.gpus)))
    for wanted, most in available:
        distance = distance + np.where(most < wanted, 2 - most / wanted, 0)
    large_enough = near & ~explanation.never_fits(query, frame) & (_above_cpu_maximum(trace) == 0)
    return explanation.cheapest(frame, large_enough if large_enough.any() else near, distance) if near.any() else None

"""The schedule events of a decision. They are rendered on reading and never stored (docs/adr/0009).

Scripts depend on the messages and payload keys. A list or map holds at most `SHOWN_MAX` nodes; a truncated one gets a
`*_total` key, and dropped nodes also get counts by reason.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

import numpy as np

from fleet.model.capacity.capacity import demand_at_admission, to_milli
from fleet.model.capacity.resources import CLUSTER_DIMENSIONS, DimensionFigure
from fleet.model.request import PlacementRequest, Reason
from fleet.model.scheduling.decision import Decision
from fleet.placement.columns import UNKNOWN, Ints, Mask, shown, shown_milli
from fleet.placement.explain.explanation import filters_where
from fleet.placement.formats.record import STORED_NODES_MAX, StoredDecision
from fleet.placement.stage import Scorer
from fleet.placement.strategies.load_aware import bands
from fleet.placement.trace import DecisionTrace, StageStep

SHOWN_MAX: Final = STORED_NODES_MAX
LACKING_METRICS_MAX: Final = 5
STARTED: Final = "started scheduling"
INPUTS: Final = "schedule inputs"
INITIAL: Final = "schedule initial candidates"
LACKS_METRICS: Final = "schedule candidate {} lacks metrics, aborting"
AT_STAGE: Final = "schedule at stage {}"
ABORTING: Final = "schedule has no candidates at stage {}, aborting"
HIGHEST_AFFINITY: Final = "schedule have highest affinity"
FINAL: Final = "schedule final candidates"
NO_COUNTERS: Final = "schedule could not read the capacity counters"  # only logged: the database is unavailable


@dataclass(frozen=True, slots=True)
class AuditEvent:
    message: str
    payload: Mapping[str, Any] = field(default_factory=dict)
    level: str = "info"


def trace_of(decision: Decision) -> DecisionTrace:
    assert isinstance(decision.evidence, DecisionTrace)
    return decision.evidence


def scoring(trace: DecisionTrace) -> tuple[StageStep | None, Ints]:
    """Return the scorer's step and every node's score; None and zeros if the request prefers nothing."""
    for step in trace.steps:
        stage = step.stage.stage
        if isinstance(stage, Scorer) and (scores := stage.score(trace.query, trace.frame)) is not None:
            return step, scores
    return None, np.zeros(len(trace.frame), dtype=np.int64)


def filter_steps(trace: DecisionTrace, *, sheds_load: bool) -> list[StageStep]:
    names = filters_where(lambda stage: stage.sheds_load == sheds_load)
    return [step for step in trace.steps if step.stage.name in names]


def apply_step(step: StageStep, among: Mask) -> tuple[Mask, dict[str, int]]:
    """Apply a stage even if it was overridden. Return the nodes that pass, and the others counted by reason."""
    counts = {}
    for reason, mask in step.drops:
        if count := int(np.count_nonzero(among & mask)):
            counts[reason.code] = count
            among = among & ~mask
    return among, counts


def is_forced(request: PlacementRequest) -> bool:
    return request.placement.node is not None or request.destinations is not None or request.reason is Reason.FORK


def inputs(request: PlacementRequest, metrics_age_seconds: float | None = None) -> dict[str, Any]:
    """Return the payload of `schedule inputs`."""
    omitted = {"namespace", "affinity", "metadata", "name", "tags", "image"}
    given = request.model_dump(mode="json", exclude_defaults=True)
    return {
        "requested_affinity": {} if request.affinity_spec is None else dict(request.affinity_spec.given),
        **{f"requested_{name}": getattr(request, name) for name in CLUSTER_DIMENSIONS},
        "disk_spec": [{"size": disk.size_gb} for disk in request.disks if disk.size_gb],
        "namespace": request.namespace,
        **{f"requested_{name}": value for name, value in given.items() if name not in omitted},
        "forced_candidates": is_forced(request),
        "metrics_age_seconds": metrics_age_seconds,
    }


def schedule_events(decision: Decision, left_out: Sequence[str] = ()) -> tuple[AuditEvent, ...]:
    """Return the events of a decision, oldest first. `left_out` are ranked nodes that must not be tried."""
    trace = trace_of(decision)
    query = trace.query
    request = trace.query.request
    frame = trace.frame
    index = trace.frame.nodes.index
    sampled = frame.counter("sample_at_us")
    fresh = sampled > frame.now_us - frame.config.node_metrics_max_age_seconds * 1_000_000
    age = (frame.now_us - int(sampled[fresh].min())) / 1_000_000 if fresh.any() else None
    events = [AuditEvent(STARTED), AuditEvent(INPUTS, inputs(request, age))]
    if is_forced(request):
        pin = trace.names[query.fork_home] if query.fork_home >= 0 else request.placement.node
        named = [pin] if pin else list(request.destinations or ())
        payload = {"candidates": named[:SHOWN_MAX], **_total("candidates", len(named))}
        events.append(AuditEvent("schedule forced candidates", payload))
        if decision.refused:
            stale = [name for name in named if name not in index or not fresh[index[name]]][:LACKING_METRICS_MAX]
            for name in stale:
                with_name = payload | {"lacks_metrics": name}
                events.append(AuditEvent(LACKS_METRICS.format(name), with_name, "warning"))
    else:
        events.append(AuditEvent(INITIAL, _nodes(trace, np.arange(len(frame)))))
    return (*events, *_stage_events(trace), *(() if decision.refused else _ranking_events(decision, left_out)))


def _stage_events(trace: DecisionTrace) -> Iterator[AuditEvent]:
    left = np.ones(len(trace.frame), dtype=np.bool_)
    for step in filter_steps(trace, sheds_load=False):
        yield from _filter_events(trace, step, left, overridden=step.overridden)
        left = step.after
        if not left.any():
            return
    (scored, scores) = scoring(trace)
    shedding = filter_steps(trace, sheds_load=True)
    if scored is None and not shedding:
        return
    best = scored.after if scored else left
    winners = {**_nodes(trace, np.flatnonzero(best)), "highest_affinity": int(scores[left].max())}
    # Winners come first, so that truncation keeps them.
    detailed = [*np.flatnonzero(best), *np.flatnonzero(left & ~best)] if scored else []
    tiers = {str(score): np.flatnonzero(left & (scores == score)) for score in np.unique(scores[left])[::-1]}
    payload = winners | {
        "requested_affinity": inputs(trace.query.request)["requested_affinity"],
        "by_affinity": {score: _nodes(trace, nodes)["candidates"] for score, nodes in tiers.items()},
        "affinity_detail": {trace.names[at]: figures(trace, scored, int(at)) for at in detailed[:SHOWN_MAX] if scored},
    }
    yield AuditEvent(HIGHEST_AFFINITY, payload | _total("affinity_detail", len(detailed)))
    # Load shedding is reported for all scored nodes, not only for the winners.
    for step in shedding:
        yield from _filter_events(trace, step, left, overridden=False)
        left, _ = apply_step(step, left)
        if not left.any():
            return
    if scored and any(step.overridden for step in shedding):
        payload = winners | _nodes(trace, np.flatnonzero(left), "load_shed_candidates")
        yield AuditEvent("schedule keeping affinity despite transient load", payload, "warning")


def _filter_events(trace: DecisionTrace, step: StageStep, before: Mask, *, overridden: bool) -> Iterator[AuditEvent]:
    kept, counts = apply_step(step, before)
    dropped = np.flatnonzero(before & ~kept).tolist()
    key = "dropped"
    payload = _nodes(trace, np.flatnonzero(before if overridden else kept))
    if overridden:
        payload = payload | {"dropped": {}, "overridden": True}
        key = "would_drop"
    payload[key] = {trace.names[at]: _reason(trace, step, at) for at in dropped[:SHOWN_MAX]}
    if len(dropped) > SHOWN_MAX:
        payload |= {f"{key}_total": len(dropped), f"{key}_by_reason": counts}
    yield AuditEvent(AT_STAGE.format(step.stage.name), payload)
    if not payload["candidates"]:
        yield AuditEvent(ABORTING.format(step.stage.name), payload, "warning")


def _ranking_events(decision: Decision, left_out: Sequence[str]) -> Iterator[AuditEvent]:
    trace = trace_of(decision)
    ranked = decision.ranked_indices
    strategy = decision.strategy
    detail = {trace.names[at]: dict(decision.ordered_by(at)) for at in ranked[:SHOWN_MAX].tolist()}
    if strategy == "load-aware":
        for node_detail in detail.values():
            del node_detail["weight"]  # the next event has the weights
        band = bands(trace.frame, ranked)
        payload = {**_nodes(trace, ranked[band == band.min()]), "lowest_load": int(band.min()), "load_detail": detail}
        yield AuditEvent("schedule have lowest cpu load", payload | _total("load_detail", len(ranked)))
    else:
        payload = {**_nodes(trace, ranked), "strategy": strategy, "order_detail": detail}
        yield AuditEvent(f"schedule ordered by strategy {strategy}", payload | _total("order_detail", len(ranked)))
    weights = {name: round(float(weight), 6) for name, weight in zip(detail, decision.ranked_weights, strict=False)}
    payload = {**_nodes(trace, ranked), "weights": weights}
    yield AuditEvent(FINAL, payload | ({"left_out": list(left_out)} if left_out else {}))


def figures(trace: DecisionTrace, step: StageStep, at: int) -> dict[str, Any]:
    return step.stage.stage.figures(trace.query, trace.frame, at)


def _reason(trace: DecisionTrace, step: StageStep, at: int) -> dict[str, Any]:
    reason = {"reason": step.reason_at(at).code, **figures(trace, step, at)}
    if step.stage.name == "sufficient_idle_memory":  # the event has more keys than the decision's document
        reason["instance_memory_mb"] = shown(trace.frame.sample.column("memory_total_instance_actual")[at])
        reason["memory_max_mb"] = shown(trace.frame.sample.column("memory_max")[at])
        reason["overcommit_ratio"] = float(trace.frame.config.ram_overcommit_ratio)
    return reason


def _nodes(trace: DecisionTrace, indexes: Ints, key: str = "candidates") -> dict[str, Any]:
    return {key: [trace.names[at] for at in indexes[:SHOWN_MAX]], **_total(key, len(indexes))}


def _total(key: str, count: int) -> dict[str, int]:
    return {f"{key}_total": count} if count > SHOWN_MAX else {}


def node_after(decision: Decision, node: str) -> dict[str, Any]:
    """Return the node's use in the cluster view plus the request. Admission does not read the real figures back."""
    query = trace_of(decision).query
    frame = trace_of(decision).frame
    if (at := frame.nodes.index.get(node)) is None:
        return {}
    result = {
        f"node_used_{name}": None if used == UNKNOWN else used + query.added(name, at)
        for name, used in zip(CLUSTER_DIMENSIONS, frame.used[:, at].tolist(), strict=False)
    }
    demand = int(frame.counter("expected_demand")[at])
    added = to_milli(demand_at_admission(query.added("cpus", at), frame.config.scheduler_demand_per_vcpu))
    return {**result, "node_expected_demand": None if demand == UNKNOWN else shown_milli(demand + added)}


def demand_denials(decision: Decision) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield each ranked node that was over its load target, with the figures that the guard would have reported."""
    query = trace_of(decision).query
    frame = trace_of(decision).frame
    for at in decision.ranked_indices[decision.over_demand][:SHOWN_MAX].tolist():
        load, expected = (int(frame.counter(name)[at]) / 1000 for name in ("cpu_load_1", "expected_demand"))
        limit = float(frame.config.scheduler_target_load * int(frame.counter("cpu_schedulable")[at]))
        added = float(demand_at_admission(query.added("cpus", at), frame.config.scheduler_demand_per_vcpu))
        used = round(load + expected, 3)
        figure = DimensionFigure("demand", limit, used, added, True, round(used - limit, 3), load, expected)
        yield frame.nodes.names[at], {"failing_stage": "node", "dimensions": [figure.as_dict()], "demand_only": True}


def events_at(decision: Decision, at: int) -> Iterator[AuditEvent]:
    """Yield the event for one node: the stage that dropped it, or its rank."""
    trace = trace_of(decision)
    node = trace.names[at]
    (scored, scores) = scoring(trace)
    step = next((step for step in trace.steps if step.before[at] and not step.after[at]), None)
    if step and step is scored:
        highest = int(scores[step.before].max())
        detail = {node: figures(trace, step, at)}
        yield AuditEvent(HIGHEST_AFFINITY, {"highest_affinity": highest, "affinity_detail": detail})
    elif step:
        yield AuditEvent(AT_STAGE.format(step.stage.name), {"dropped": {node: _reason(trace, step, at)}})
    for place in np.flatnonzero(decision.ranked_indices == at).tolist():
        rank = {"rank": place + 1, "candidates_total": len(decision.ranked_indices)}
        weights = {node: round(float(decision.ranked_weights[place]), 6)}
        yield AuditEvent(FINAL, {**rank, "weights": weights, "order_detail": {node: dict(decision.ordered_by(at))}})


def recorded_at(stored: StoredDecision, at: int, node: str, why: str) -> Iterator[AuditEvent]:
    """Like `events_at` but without figures, for a decision that cannot be replayed for the reason `why`."""
    for stage, reasons in stored.dropped.items():
        for reason, mask in reasons.items():
            if mask[at]:
                yield AuditEvent(AT_STAGE.format(stage), {"dropped": {node: {"reason": reason}}, "not_kept": why})
                return
    if stored.outcome == "ranked":
        rank = stored.ranked.tolist().index(at) + 1 if at in stored.ranked else None
        payload = {"rank": rank, "candidates_total": stored.ranked_count, "weights": None, "not_kept": why}
        yield AuditEvent(FINAL, payload)


def recorded_events(stored: StoredDecision, known_inputs: Mapping[str, Any], why: str) -> tuple[AuditEvent, ...]:
    """Like `schedule_events` but with counts only, for a decision that cannot be replayed for the reason `why`."""
    left = stored.node_count
    events = [AuditEvent(STARTED), AuditEvent(INPUTS, {**known_inputs, "not_kept": why})]
    events.append(AuditEvent(INITIAL, {"candidates": None, "candidates_total": left}))
    for stage, counts in stored.counts.items():
        left -= sum(counts.values())
        dropped = {"dropped": None, "dropped_total": sum(counts.values()), "dropped_by_reason": dict(counts)}
        payload = {"candidates": None, "candidates_total": left, **dropped}
        events.append(AuditEvent(AT_STAGE.format(stage), payload))
        if stage == stored.stage:
            events.append(AuditEvent(ABORTING.format(stage), payload, "warning"))
    if stored.outcome == "ranked":
        events.append(AuditEvent(FINAL, {"candidates": None, "candidates_total": stored.ranked_count, "weights": None}))
    return tuple(events)

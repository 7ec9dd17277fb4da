"""Runs a back-test and returns its report. This can take many minutes, so the API leaves it to `process.py`."""

import itertools
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from typing import Any, Final

from fleet.ledger.capacity.cluster import now_us
from fleet.ledger.db.database import Database
from fleet.ledger.networks import records
from fleet.ledger.records.control_plane import cluster_config
from fleet.ledger.records.history import request_history
from fleet.model.base.timestamps import iso
from fleet.model.hardware.gpu_inventory import GpuInventory, GpuRequest, owned_units
from fleet.model.nodes.node import NodeState, Scheduling
from fleet.model.scheduling.backtest import BacktestRequest
from fleet.placement.fleet_columns import FleetColumns
from fleet.services.backtest import window as windows
from fleet.services.backtest.variants import Variant, measured_nodes, variants_of
from fleet.simulation.backtest.history import IGNORED, History, lend_lifetimes
from fleet.simulation.backtest.measurements import Measurements, fit, sample_period_us
from fleet.simulation.backtest.model_fleet import ModelFleet
from fleet.simulation.backtest.rerun import Rerun, Rerunner
from fleet.simulation.scenario import SECOND_US
from fleet.simulation.tally import percent

NAMES_SHOWN: Final = 5
# The current settings run again with other seeds, to show how much of a difference is chance.
REPEATS_MAX: Final = 4
REPEATED_REQUESTS_MAX: Final = 40_000
TRUSTED_POINTS: Final = 2  # the largest difference between model and record that needs no warning
# A history is too fast for its samples if it has fewer of them and more instances that are gone within one period.
FEW_SAMPLES: Final = 30
SHORT_LIVED_PERCENT: Final = 10
LIFETIMES: Final = (
    "A request that was really refused gets the lifetime of one that its namespace got at about that time, of the same "
    "size if possible. If that instance still exists, it stays too."
)


def compare(db: Database, request: BacktestRequest, on_progress: Callable[[float], None]) -> dict[str, Any]:
    """`on_progress` gets the finished part, from 0 to 1. Nothing is written."""
    config = replace(cluster_config.load(db), networks=records.load(db))
    nodes = measured_nodes(db)
    variants = variants_of(request, config, nodes)
    window = windows.read(db, request, {node.name for node in nodes}, now_us(db))
    history = window.history
    today = FleetColumns.of(nodes, config, history.ends_at_us, ())
    measurements = fit(itertools.chain(windows.views_of(db, window), [today]))
    answers = itertools.count(1)
    repeats = max(1, min(REPEATS_MAX, REPEATED_REQUESTS_MAX // len(history.requests)))
    total = (len(variants) + repeats) * len(history.requests)

    def rerun(variant: Variant, seed: int) -> Rerun:
        fleet = ModelFleet(variant.nodes, variant.config, measurements, history.starts_at_us)
        completed = replace(history, requests=lend_lifetimes(history.requests, seed))
        return Rerunner(completed, fleet, seed).run(lambda: on_progress(next(answers) / total))

    reruns = [rerun(variant, request.seed) for variant in variants]
    repeated = [reruns[0], *(rerun(variants[0], request.seed + step) for step in range(1, repeats + 1))]
    by_chance = [_outcomes(run.refusals)["refused_percent"] for run in repeated]
    recorded = _outcomes([past.refusal for past in history.requests])
    rows = [_row(variant, run, reruns[0]) for variant, run in zip(variants, reruns, strict=True)]
    notes = [*_window_notes(request, window, variants[0]), *_node_notes(db, variants[0], history.starts_at_us)]
    if abs(rows[0]["refused_percent"] - recorded["refused_percent"]) > TRUSTED_POINTS:
        notes.append(
            f"With the current settings the model refuses {rows[0]['refused_percent']:.1f} %, but the cluster refused "
            f"{recorded['refused_percent']:.1f} %. The cause can be changed settings or nodes, ignored features "
            "or chance."
        )
    if max(by_chance) > min(by_chance):
        notes.append(
            f"In {len(by_chance)} runs with different seeds, the current settings refuse {min(by_chance):.1f} % "
            f"to {max(by_chance):.1f} %. A smaller difference between variants can be chance."
        )
    notes += _speed_notes(history, max(map(sample_period_us, nodes)))
    if any(variant.config.survive == "node" for variant in variants):
        notes.append("Of SURVIVE=node, the model checks the sum of the free capacity, not each instance's destination.")
    if recorded["refused"]:
        notes.append(LIFETIMES)
    notes.append(_measurement_note(measurements))
    return {
        "starts_at": iso(history.starts_at_us),
        "ends_at": iso(history.ends_at_us),
        "requests": len(history.requests),
        "existing_instances": len(history.residents),
        "recorded": recorded,
        "variants": rows,
        "ignored": [
            {"feature": feature, "count": count, "effect": IGNORED[feature]}
            for feature, count in window.ignored.most_common()
        ],
        "notes": notes,
    }


def _outcomes(refusals: Sequence[str]) -> dict[str, Any]:
    codes = Counter(code for code in refusals if code)
    return {
        "placed": len(refusals) - codes.total(),
        "refused": codes.total(),
        "refused_percent": percent(codes.total(), len(refusals)),
        "refused_by_code": dict(codes.most_common()),
    }


def _row(variant: Variant, rerun: Rerun, current: Rerun) -> dict[str, Any]:
    pairs = list(zip(current.refusals, rerun.refusals, strict=True))
    newly_placed = sum(1 for before, after in pairs if before and not after)
    newly_refused = sum(1 for before, after in pairs if after and not before)
    limits = {**rerun.limits, "gpus": sum(_gpu_units(node.gpu) for node in variant.nodes)}
    return {
        "name": variant.name,
        "strategy": variant.config.placement_strategy,
        "nodes": len(variant.nodes),
        **_outcomes(rerun.refusals),
        "difference_points": percent(newly_refused - newly_placed, len(pairs)),
        "newly_placed": newly_placed,
        "newly_refused": newly_refused,
        "existing_without_node": rerun.homeless,
        "mean_use_percent": {name: percent(rerun.mean_use[name], limit) for name, limit in limits.items()},
        "peak_use_percent": {name: percent(rerun.peak_use[name], limit) for name, limit in limits.items()},
        "peak_nodes_in_use": rerun.peak_use["nodes"],
    }


def _gpu_units(inventory: GpuInventory) -> int:
    """Count whole cards and MIG slices."""
    profiles = {"", *inventory.profiles, *(unit.profile.lower() for unit in inventory.instances)}
    return sum(owned_units(inventory, GpuRequest(1, profile=profile)) for profile in profiles)


def _window_notes(request: BacktestRequest, window: windows.Window, current: Variant) -> Iterator[str]:
    days = current.config.decisions_retention_days
    if window.is_cut:
        yield f"The history has more requests than the limit of {request.limit}. The window holds the newest of them."
    elif request.history_seconds > days * 86_400:
        yield f"Retention limits the history: DECISIONS_RETENTION_DAYS is {days}, and older requests are deleted."


def _speed_notes(history: History, period_us: int) -> Iterator[str]:
    """A node counts as at least as full as its last sample, which a real run and the model take in different states."""
    span_us = history.requests[-1].at_us - history.requests[0].at_us
    admitted = [past for past in history.requests if not past.refusal]
    short_lived = [past for past in admitted if past.ends_at_us and past.ends_at_us - past.at_us < period_us]
    if span_us < FEW_SAMPLES * period_us and 100 * len(short_lived) > SHORT_LIVED_PERCENT * len(admitted):
        yield (
            f"This history is too fast for an exact result. It lasts {span_us // SECOND_US} s, and {len(short_lived)} "
            f"of {len(admitted)} instances were gone within the {period_us // SECOND_US} s between two samples. "
            "A deleted instance counts until its node's next sample, so a few moments decide many refusals."
        )


def _node_notes(db: Database, current: Variant, since_us: int) -> Iterator[str]:
    modelled = {node.name for node in current.nodes}
    groups = {
        "Down, cordoned or draining now, but open all the time in the model": [
            node.name
            for node in current.nodes
            if (node.state, node.scheduling) != (NodeState.ACTIVE, Scheduling.ENABLED)
        ],
        "Registered during the window, but present from its start in the model": [
            name for name in request_history.new_nodes(db, since_us) if name in modelled
        ],
        "Removed during the window, and absent from the model": request_history.removed_nodes(db, since_us),
    }
    for text, names in groups.items():
        if names:
            more = f" and {len(names) - NAMES_SHOWN} more" if len(names) > NAMES_SHOWN else ""
            yield f"{text}: {', '.join(names[:NAMES_SHOWN])}{more}."


def _measurement_note(measurements: Measurements) -> str:
    return (
        f"Guests in the model use {100 * measurements.load.share:.0f} % of their vCPUs, "
        f"{100 * measurements.memory.share:.0f} % of their memory and {100 * measurements.disk.share:.0f} % of their "
        "disks. The shares come from the nodes' samples, and are 100 % where no sample shows a guest."
    )

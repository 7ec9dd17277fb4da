"""Finds the nodes that `AUTO_EVACUATE` would not fence if they hung now. Only the reconciler knows `FENCE_FILE`."""

import threading
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final

from fleet.ledger.nodes import recovery_obstacles
from fleet.ledger.records import leases
from fleet.ledger.records.leases import LeaderLease, LeaseLost
from fleet.model import fence_conditions
from fleet.model.fence_conditions import FenceRefusal
from fleet.model.fence_devices import FenceDevice
from fleet.model.hardware import is_device
from fleet.placement.moves.loss import Restart, foresee
from fleet.services.base.context import Context
from fleet.services.inventory import nodes
from fleet.services.tasks import fence_findings, loss_report, steps
from fleet.telemetry import get_logger, logged_errors

PAUSE_SECONDS_MIN: Final = 15.0
CPU_SHARE: Final = 0.005  # a larger fleet gets its forecast less often

_log = get_logger(__name__)


def run(
    ctx: Context,
    devices: Mapping[str, FenceDevice],
    current_lease: Callable[[], LeaderLease | None],
    stop: threading.Event,
) -> None:
    """Use a separate thread, so that no fencing waits for a forecast."""
    pause_seconds = PAUSE_SECONDS_MIN
    while not stop.wait(pause_seconds):
        began = time.thread_time()
        with logged_errors(_log, "recovery_forecast.failed"), suppress(LeaseLost):
            lease = current_lease()
            if lease is not None and ctx.configuration().auto_evacuate:
                leases.fenced(ctx.database, lease, recovery_obstacles.store, find(ctx, devices))
        pause_seconds = max(PAUSE_SECONDS_MIN, (time.thread_time() - began) / CPU_SHARE)


def find(ctx: Context, devices: Mapping[str, FenceDevice]) -> dict[str, FenceRefusal]:
    """Return the first obstacle of each node that has one."""
    found = {}
    candidates = []
    for node in recovery_obstacles.nodes(ctx.database):
        refusal = fence_conditions.standing_refusal(
            devices.get(node.name), node.scheduling, has_old_worker=node.has_old_worker
        )
        if refusal:
            found[node.name] = refusal
        else:
            candidates.append(node.name)
    if not candidates:
        return found
    frame = ctx.snapshots.peek().frame
    destinations = loss_report.read_destinations(ctx, frame)
    stopped = recovery_obstacles.stopped_instances(ctx.database)
    external = recovery_obstacles.external_instances(ctx.database)
    for name in candidates:
        if name not in frame.nodes.index:
            continue
        stuck = fence_findings.unmanaged_guests(ctx, nodes.get(ctx.database, name))
        stuck += [f"{instance} (it is external)" for instance in external.get(name, ())]
        for restart in foresee(destinations, [name], ctx.failing.last()):
            why = _why_stuck(restart)
            if why and restart.guest.uuid not in stopped:
                stuck.append(f"{restart.guest.name} ({why})")
        if stuck:
            found[name] = fence_conditions.cannot_restart(steps.listed(stuck))
    return found


def _why_stuck(restart: Restart) -> str | None:
    if restart.local_disk:
        return "it has a local disk"
    if any(is_device(holding) for holding in restart.guest.holdings):
        return "the data on its devices would stay behind"
    return restart.why if restart.destination is None else None

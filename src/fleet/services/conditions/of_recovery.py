"""Automatic recovery that is held up: a refused fencing, a waiting evacuation, and a host that fails again."""

from collections.abc import Iterator, Mapping
from functools import partial
from typing import Final, NamedTuple

from fleet.ledger.nodes import outages, returns
from fleet.ledger.records.task_state import tasks
from fleet.model.base.timestamps import format_minute
from fleet.model.conditions.condition import Condition, Severity, as_sentence
from fleet.model.conditions.condition import ConditionKind as Kind
from fleet.model.fencing.fence_conditions import FenceReason, Outage
from fleet.model.tasks.task import MoveState, Task, TaskKind
from fleet.names import qualified
from fleet.services.base.context import Context
from fleet.services.conditions.probes import Probe
from fleet.services.fencing.node_return import opening_times
from fleet.services.tasks import steps, waiting_replicas

USUAL_WAIT_SECONDS: Final = 180  # for a block, or for the dead host's locks


class _Words(NamedTuple):
    cause: str
    next_step: str
    ends_soon: bool = False  # and by itself, so that it needs no message


_BY_HAND: Final = "If it is dead, switch it off, and start with `fleet node evacuate {node} --dry-run`."
_POWER_OFF: Final = (
    "If it hangs, run `fleet node fence {node}`, and fleet evacuates it. If it is unplugged, "
    "its BMC cannot answer, so start with `fleet node evacuate {node} --dry-run`."
)
_WAIT: Final = "fleet goes on by itself."
REFUSALS: Final[Mapping[str, _Words]] = {
    FenceReason.NOT_IN_FILE: _Words("it has no fence device", _BY_HAND),
    FenceReason.MANUAL: _Words("its fence device is marked as manual, or FENCE_CONTROL_HOSTS is off", _POWER_OFF),
    FenceReason.CORDONED: _Words(
        "an operator has cordoned it", "To have it recovered, run `fleet node uncordon {node}`."
    ),
    FenceReason.DRAINING: _Words(
        "an operator is draining it", "To have it recovered, run `fleet node undrain {node}`."
    ),
    FenceReason.CLEAN_STOP: _Words(
        "its daemons were stopped, and it does not read as off", f"Run `systemctl start sf.target` on it. {_POWER_OFF}"
    ),
    FenceReason.BLOCKED: _Words("it is blocked in Ceph already, and may be on or off", _BY_HAND),
    FenceReason.FAILED_BEFORE: _Words("earlier attempts have failed", f"Check its fence device. {_BY_HAND}"),
    FenceReason.TOO_MANY_MISSING: _Words(
        "several nodes have gone missing together, and their guests may be running",
        f"Look for a common cause, such as a switch. {_POWER_OFF}",
    ),
    FenceReason.SERVICE_GAP: _Words(
        "the database, Redis or the API has not answered for long enough",
        "If `fleet status` finds all three working, fleet goes on within minutes.",
        ends_soon=True,
    ),
    FenceReason.OTHER_FENCING: _Words("another node is being fenced", _WAIT, ends_soon=True),
    FenceReason.OTHER_EVACUATION: _Words("another node is being evacuated", _WAIT, ends_soon=True),
    FenceReason.HOURLY_LIMIT: _Words("FENCE_MAX_PER_HOUR is used up", f"fleet goes on within an hour. {_POWER_OFF}"),
    FenceReason.OWN_HOST: _Words("the only reconciler runs there", "Start sf-reconciler on another control host."),
    FenceReason.NEEDED_SERVER: _Words(
        "the control plane would stop without it", "Repair what `fleet status` says about database, Redis and API."
    ),
    FenceReason.GUEST_CANNOT_RESTART: _Words(
        "a guest that may be running could not restart elsewhere",
        f"With the fence level `ceph`, fleet still tries to restart the guests that are wholly in Ceph. {_POWER_OFF}",
    ),
    FenceReason.NO_GUEST: _Words("it runs no guest", "Bring the host back."),
    FenceReason.WORKER_ANSWERS: _Words("its worker still answers", "Run `systemctl status sf-resources` on it."),
    FenceReason.QUEUE_ERROR: _Words("Redis fails, so fleet cannot ask its worker", "Repair Redis."),
}
_LASTING_SECONDS: Final = 600  # from then on, a reason that should end soon needs a person too


def probe(ctx: Context) -> Probe:
    return Probe({Kind.FENCING_REFUSED, Kind.EVACUATION_WAITING, Kind.NODE_FAILED_TWICE}, partial(_find, ctx))


def _find(ctx: Context) -> Iterator[Condition]:
    config = ctx.configuration()
    if config.auto_evacuate:
        for outage in outages.read(ctx.database).outages:
            if outage.is_refused:  # `of_releases.py` has its cause and its remedy
                continue
            if outage.refusal and outage.refusal in REFUSALS and outage.is_due(config):
                yield _refusal(outage, REFUSALS[outage.refusal], outage.seconds_overdue(config))
    for task in tasks.all_running(ctx.database, TaskKind.EVACUATE):
        has_waited = task.read_at - (task.created_at or 0) >= USUAL_WAIT_SECONDS * 1_000_000
        if task.is_recovery and has_waited and (task.having(MoveState.WAITING) or steps.retries(task)):
            yield _waiting_evacuation(task, opening_times(ctx).get(task.node))
    for node in returns.failed_twice(ctx.database):
        yield Condition(
            kind=Kind.NODE_FAILED_TWICE,
            key=node,
            severity=Severity.WARNING,
            object=node,
            sentence=f"Node {node} has failed twice within a week, so it stays cordoned. "
            "An evacuation uses it only as the last resort.",
            next_step=f"Find the cause; `fleet node events {node}` has the times. "
            f"After the repair, run `fleet node uncordon {node}`.",
        )


def _refusal(outage: Outage, words: _Words, seconds: float) -> Condition:
    is_passing = words.ends_soon and seconds < _LASTING_SECONDS
    # The evacuation after a block reports the instances that it leaves behind.
    needs_person = outage.has_instances and not outage.is_blocked and not is_passing
    return Condition(
        kind=Kind.FENCING_REFUSED,
        key=outage.name,
        severity=Severity.WARNING if needs_person else Severity.INFO,
        object=outage.name,
        sentence=f"fleet does not fence the missing node {outage.name} ({outage.refusal}): {words.cause}.",
        next_step=f"`fleet node events {outage.name}` has the details. {words.next_step.format(node=outage.name)}",
    )


def _waiting_evacuation(task: Task, opens_at: int | None) -> Condition:
    waiting = [*task.having(MoveState.WAITING), *steps.retries(task)]
    are_replicas = all(waiting_replicas.includes(task, move) for move in waiting)  # their siblings serve meanwhile
    names = steps.listed([qualified(move.namespace, move.name) for move in waiting])
    if opens_at is None:
        remedy = f"Remove the cause, or bring {task.node} back."
    else:
        remedy = f"Wait until about {format_minute(opens_at)}, when fleet uncordons {task.node}."
    return Condition(
        kind=Kind.EVACUATION_WAITING,
        key=task.node,
        severity=Severity.INFO if are_replicas else Severity.WARNING,
        object=task.node,
        sentence=as_sentence(
            f"These instances of {task.node} have not restarted yet: {names}. The first: {waiting[0].why}"
        ),
        next_step=f"fleet keeps trying, and `fleet task show {task.id}` has each cause. {remedy}",
    )

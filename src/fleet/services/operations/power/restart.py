"""The policy `on-failure`: starting a guest again after a crash.

A restart is an ordinary start that is not due at once. Its number in the row is one of its parameters, so the
operations are the only record.

| the latest start of the instance           | a crash leads to                             |
|--------------------------------------------|----------------------------------------------|
| was no restart, or is `STABLE_SECONDS` old | restart 1, after `DELAY_SECONDS_FIRST`       |
| was restart n                              | restart n + 1, after twice the earlier delay |
| was restart `RESTARTS_MAX`                 | nothing: the instance stays stopped          |

A start or a stop takes the place of a restart that waits (`power.py`), and a delete ends it like any other operation.
"""

from dataclasses import replace
from typing import Final

from fleet.ledger.capacity.cluster import now_us
from fleet.ledger.db.database import Database
from fleet.ledger.plan import Plan
from fleet.ledger.records import operations
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceView
from fleet.ledger.records.operations import NewOperation
from fleet.model.access.actor import RECOVERY
from fleet.model.lifecycle import OperationKind, OperationState
from fleet.model.operations.operation import AFTER_RESTART
from fleet.model.operations.operation_params import PowerParams
from fleet.services.base.context import Context

DELAY_SECONDS_FIRST: Final = 5
RESTARTS_MAX: Final = 5
STABLE_SECONDS: Final = 600
START_ATTEMPTS_MAX: Final = 9  # with backoff they take three minutes
LISTED_MAX: Final = 50


def new_start(ctx: Context, instance: InstanceView) -> NewOperation:
    assert instance.node_id is not None
    return NewOperation(
        uuid=ctx.new_uuid(),
        kind=OperationKind.START,
        instance_uuid=instance.uuid,
        namespace=instance.namespace,
        node_id=instance.node_id,
        by=RECOVERY,
    )


def start_after_failure(ctx: Context, instance: InstanceView) -> NewOperation:
    """Return a start that is tried again even if the node refuses it, for example for a lack of memory."""
    return replace(new_start(ctx, instance), step=AFTER_RESTART, attempts_max=START_ATTEMPTS_MAX)


def with_restart(ctx: Context, instance: InstanceView, crash: Plan) -> Plan:
    """Add the next restart to the plan that records a crash, or the event that says why there is none."""
    restarts = _restarts_in_a_row(ctx.database, instance.uuid)
    if restarts >= RESTARTS_MAX:
        payload = {"node": instance.node, "attempts": restarts}
        given_up = Event("instance", instance.uuid, "instance is not restarted again", payload, "error", by=RECOVERY)
        return replace(crash, events=(*crash.events, given_up))
    number = restarts + 1
    delay_seconds = DELAY_SECONDS_FIRST * 2**restarts
    params = PowerParams(restart=number)
    start = replace(start_after_failure(ctx, instance), params=params.stored(), delay_seconds=delay_seconds)
    payload = {"operation": start.uuid, "attempt": number, "seconds": delay_seconds}
    scheduled = Event("instance", instance.uuid, "instance restart scheduled", payload, "warning", by=RECOVERY)
    return replace(crash, operation=start, events=(*crash.events, scheduled))


def _restarts_in_a_row(db: Database, uuid: str) -> int:
    for earlier in operations.listing(db, LISTED_MAX, instance=uuid, state=OperationState.DONE):
        if earlier.kind in {OperationKind.START, OperationKind.REBOOT}:
            assert earlier.finished_at is not None
            is_stable = now_us(db) - earlier.finished_at >= STABLE_SECONDS * 10**6
            return 0 if is_stable else PowerParams.of(earlier.params).restart
    return 0

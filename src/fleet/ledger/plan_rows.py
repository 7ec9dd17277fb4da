"""The rows of a plan beside its charge, in lock order: changed instances and operations, then new rows."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from sqlalchemy import Connection

from fleet.ledger.db.statements import Answer, Batch, Sql
from fleet.ledger.plan import AddCharge, Outdated, Plan, Undone
from fleet.ledger.records import decisions, events, instances, operations
from fleet.ledger.records.instances import InstanceChange

# The shared lock lasts until the commit, so a namespace that is being deleted gets no new instance.
HOLD_NAMESPACE = Sql("SELECT 1 FROM namespaces WHERE name = :name AND deleted_at IS NULL {share}")


def write(conn: Connection, plan: Plan) -> None:
    """Write the rows in one round trip.

    Raises:
        Undone: a row is not what the plan was made for.
    """
    batch = Batch(conn)
    needed = into(batch, plan)
    check(needed, batch.send())


def into(batch: Batch, *plans: Plan) -> Mapping[int, str]:
    """Add the rows to a batch. Return which of its statements must match, by their place, and what kind of row."""
    needed: dict[int, str] = {}
    for change in (change for plan in plans for change in plan.changes):
        if isinstance(change, InstanceChange):
            if not change.optional:
                needed[len(batch)] = "instance"
            instances.change(batch, change)
        else:
            needed[len(batch)] = "operation"
            operations.change(batch, change)
    for namespace in sorted({plan.instance.namespace for plan in plans if plan.instance is not None}):
        needed[len(batch)] = "namespace"
        HOLD_NAMESPACE.into(batch, name=namespace)
    for plan in plans:
        if plan.instance is not None:
            assert isinstance(plan.charge, AddCharge), "an instance is made with its charge"
            instances.insert(batch, plan.instance, plan.charge.node_id, plan.decision.id if plan.decision else None)
        if plan.operation is not None:
            if plan.operation.known is not None:
                needed[len(batch)] = "operation"
            operations.insert(batch, plan.operation)
        if plan.decision is not None:
            decisions.insert(batch, plan.decision)
        for event in plan.events:
            events.record(batch, *event[:5], by=event.by)
    return needed


def check(needed: Mapping[int, str], answers: Sequence[Answer]) -> None:
    """Roll back unless each statement that must match has matched.

    Raises:
        Undone: one did not.
    """
    for place, what in needed.items():
        if answers[place].matched != 1:
            raise Undone(Outdated(what))

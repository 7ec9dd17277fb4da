"""The step of an admission that compares a growth with the quota of its namespace, and counts it.

| growth                                                        | counts               | can be refused |
|---------------------------------------------------------------|----------------------|----------------|
| a create or a fork, also a forced one                         | its size             | yes            |
| a resize, in place or with a move; more disk                  | the difference       | yes            |
| a migration, an evacuation, a moved create, a move of a disk  | nothing, as a rule   | no             |
| an adoption, or another fact that a node reports              | the difference       | no             |
"""

from collections.abc import Iterable, Sequence

from sqlalchemy import Connection

from fleet.ledger.capacity import charges
from fleet.ledger.capacity.one_admission import Admission, NodeCharged
from fleet.ledger.db.statements import Batch
from fleet.ledger.plan import Plan, ReserveCharge, Rollback
from fleet.ledger.quotas import quota_counters
from fleet.model.capacity.admission import Charge, Refused, Stage
from fleet.model.capacity.quota import Quota, Use, change_between, use_of
from fleet.model.capacity.supply import totals_of


def within_quota(conn: Connection, creates: Sequence[NodeCharged]) -> Sequence[NodeCharged]:
    """Leave out the creates that would roll their batch back, so that a full tenant does not slow the others down.

    This takes no lock; `charge_creates` decides.
    """
    namespaces = limited_namespaces(creates)
    if not namespaces:
        return creates
    quotas = quota_counters.read(conn, namespaces)
    fitting = []
    for create in creates:
        growth = create.plan.growth
        quota = quotas.get(growth.namespace)
        if quota is not None:
            use = use_of(growth.amounts, totals_of(growth.needs))
            if not quota.admits(use):
                continue
            quotas[growth.namespace] = quota.after(use)
        fitting.append(create)
    return fitting


def limited_namespaces(creates: Iterable[NodeCharged]) -> set[str]:
    return {create.plan.growth.namespace for create in creates if create.may_have_quota}


def charge_creates(conn: Connection, locked: Iterable[Quota], creates: Sequence[Admission]) -> None:
    """Raises `Rollback` unless all these first charges fit."""
    quotas = {quota.namespace: quota for quota in locked}
    for admission in creates:
        growth = admission.growth
        quota = quotas.get(growth.namespace)
        if quota is not None:
            use = use_of(growth.amounts, totals_of(admission.supplied.holdings))
            _require_room(quota, use, admission.plan)
            quotas[growth.namespace] = quota.after(use)
    batch = Batch(conn)
    for quota in quotas.values():
        quota_counters.store(batch, quota)
    batch.send()


def charge_change(conn: Connection, plan: Plan, before: Charge) -> None:
    """Count what has been written for an instance whose only charge was `before`. Raises `Rollback`."""
    role = None if isinstance(plan.growth, ReserveCharge) else "primary"
    change = change_between([before], charges.of_instance(conn, before.instance_uuid, role))
    quota = quota_counters.add(conn, before.namespace, change)
    if quota is not None:
        _require_room(quota, change, plan)


def _require_room(quota: Quota, change: Use, plan: Plan) -> None:
    is_requested = plan.guards is not None or plan.decision is not None  # a forced fork has only its decision
    if is_requested and plan.growth.meets_quota and not quota.admits(change):
        raise Rollback(Refused(plan.growth.node_id, Stage.QUOTA, quota.figures(change)))

"""Admission: the atomic guarded capacity claim. Every growth in use passes the guards of this module.

One transaction a candidate, READ COMMITTED, no SELECT before the first guarded write:

    1. the node's row     guarded: room in every dimension, demand, state, scheduling, sample age; never waits
       rules              judged again, when the instance has any, on what is committed (`locked_rules.py`)
       its storage        when the node shares one: room in the shared disk counter (`storages.py`)
       its GPUs           when any are asked for: units by uuid, or a guarded count, exact under that row
    2. the caller's key   the idempotency key, when there is one
    3. the charge         reads its payer itself (a covering claim, or the cluster); then instance, decision, operation
    4. the payer's claim  guarded only under hard enforcement
    5. the cluster's row  guarded; last, so that the only hot row is held for one statement and the commit

Steps 3 and 5 of a create travel in one batch: the cluster's guard asks the charge itself whether the cluster pays. The
other kinds of growth (`ledger/plan.py`) pass the same guards and differ in step 3: a draft moves, the destination of a
move is held beside its source (`moves.py`), a charge gets another size where it is (`resizing.py`). Each says itself
which amounts its guards judge.

`grow_together` takes several plain creates through the same guards in one transaction (docs/adr/0019).

A guard that matches no row *is* the refusal: the transaction is rolled back and the figures are read afterwards, so
they can differ from what the guard saw. The lock order of every writer is nodes by id, storages, GPUs, idempotency key,
charges, instances, operations, claims by id, cluster. Source: decisions, section "Admission".
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from sqlalchemy import Connection
from sqlalchemy.exc import DBAPIError

from fleet.ledger import plan_rows
from fleet.ledger.capacity import gpus, locked_rules, moves, payer, refusal, release, resize_charge, storages, totals
from fleet.ledger.db.database import LOCK_WAIT_TIMEOUT, STATEMENT_TIMEOUT, Trouble, error_number, trouble
from fleet.ledger.db.statements import Batch, Insert, Sql
from fleet.ledger.nodes import node_rows
from fleet.ledger.plan import AddCharge, Growth, Guards, Plan, RedirectCharge, ReserveCharge, ResizeCharge, Undone
from fleet.ledger.records import events, idempotency
from fleet.model.admission import Admitted, Busy, RuleBroken, Stage
from fleet.model.resources import Amounts
from fleet.placement.walk import FINAL_WAIT_SECONDS

UNGUARDED: Final = "instance placed without capacity guard"


class GuardRefused(Exception):
    """A guard matched no row; the figures are read after the rollback."""

    def __init__(self, stage: Stage, payer: str | None = None) -> None:
        super().__init__(stage)
        self.stage = stage
        self.payer = payer


class ChargeStands(Exception):
    """The instance holds a charge already."""


_USE = """
    used_cpus = used_cpus + :cpus,
    used_memory_mb = used_memory_mb + :memory_mb,
    used_disk_gb = used_disk_gb + :disk_gb,
    used_instances = used_instances + :instances,
    pending_memory_mb = pending_memory_mb + :memory_mb,
    pending_disk_gb = pending_disk_gb + :disk_gb,
    sleepy_memory_mb = sleepy_memory_mb + :sleepy_memory_mb,
    expected_demand = ROUND(expected_demand + :demand, 3),
    generation = generation + 1,
    updated_at = {now}
"""

_GUARDS = """
    AND state = 'active' AND (scheduling = :scheduling OR scheduling = :or_scheduling) AND counted = 1
    AND sample_at > {now} - :sample_age_max_us
    AND (:cpus <= :unjudged OR limit_cpus IS NULL OR used_cpus + :cpus <= limit_cpus)
    AND (:memory_mb <= :unjudged OR limit_memory_mb IS NULL OR used_memory_mb + :memory_mb <= limit_memory_mb)
    AND (storage <> '') = :shared
    AND (:shared = 1 OR :disk_gb <= :unjudged OR limit_disk_gb IS NULL OR used_disk_gb + :disk_gb <= limit_disk_gb)
    AND (:instances <= :unjudged OR limit_instances IS NULL OR used_instances + :instances <= limit_instances)
    AND (:target_load <= 0 OR :cpus <= :unjudged OR cpu_load_1 IS NULL OR cpu_schedulable IS NULL
         OR ROUND(cpu_load_1 + expected_demand - :target_load * cpu_schedulable, 3) <= 0)
"""

# The demand clause leaves the request out on purpose: it asks whether the node is over its target already.
NODE_GUARD = Sql(
    "{nowait} UPDATE scheduler_node_capacity SET " + _USE + " WHERE node_id = :node_id" + _GUARDS,
    mysql_nowait="SET STATEMENT innodb_lock_wait_timeout = 0 FOR",
)

# A short wait is bounded by the statement's time, since a lock wait is counted in whole seconds.
_BOUNDED = f"SET STATEMENT max_statement_time = {FINAL_WAIT_SECONDS} FOR"
NODE_GUARD_WAITING = Sql(
    "{bounded} UPDATE scheduler_node_capacity SET " + _USE + " WHERE node_id = :node_id" + _GUARDS,
    mysql_bounded=_BOUNDED,
)

NODE_FORCED = Sql("UPDATE scheduler_node_capacity SET " + _USE + " WHERE node_id = :node_id")

CHARGE = Sql("""
    INSERT INTO charges (instance_uuid, role, node_id, namespace, payer,
                         cpus, memory_mb, disk_gb, instances, placed_at, settled_at,
                         gpus, gpus_counted, gpu_kind, gpu_profile, sleepy)
    SELECT :instance_uuid, :role, :node_id, :namespace,
           (SELECT uuid FROM namespace_claims WHERE active_namespace = :payer_of AND expires_at > {now}),
           :cpus, :memory_mb, :disk_gb, :instances, {now}, CASE WHEN :settled = 1 THEN {now} + :settles_in_us END,
           :gpus, :gpus_counted, :gpu_kind, :gpu_profile, :sleepy
    RETURNING payer
""")

# Creates that share a transaction read their payer once for each namespace, and have no GPUs.
PAYER = Sql("SELECT uuid FROM namespace_claims WHERE active_namespace = :namespace AND expires_at > {now}")
CHARGES = Insert("""
    INSERT INTO charges (instance_uuid, role, node_id, namespace, payer,
                         cpus, memory_mb, disk_gb, instances, placed_at, settled_at, sleepy)
    VALUES (:instance_uuid, 'primary', :node_id, :namespace, :payer, :cpus, :memory_mb, :disk_gb, :instances,
            {now}, CASE WHEN :settled = 1 THEN {now} + :settles_in_us END, :sleepy)
""")
LOCK_CLAIM = Sql("{bounded} SELECT 1 FROM namespace_claims WHERE uuid = :uuid {for_update}", mysql_bounded=_BOUNDED)

# In its size: what the source was credited must be what the charge holds.
CHARGE_MOVED = Sql("""
    UPDATE charges SET node_id = :node_id, placed_at = {now}, settled_at = CASE WHEN :settled = 1 THEN {now} END,
        gpus = :gpus,
        grown_cpus = 0, grown_memory_mb = 0, grown_disk_gb = 0, grown_at = NULL, gpus_counted = :gpus_counted
    WHERE instance_uuid = :instance_uuid AND role = 'primary' AND node_id = :source
        AND (:settled = 1 OR (settled_at IS NULL AND gpus = :gpus))
        AND cpus = :cpus AND memory_mb = :memory_mb AND disk_gb = :disk_gb
        AND gpu_kind = :gpu_kind AND gpu_profile = :gpu_profile AND sleepy = :sleepy
""")


def grow(conn: Connection, plan: Plan, growth: Growth) -> Admitted:
    """Charge a node, with all rows of the plan, which stand or fall with the charge.

    Raises:
        GuardRefused, ChargeStands, Undone: nothing may be committed.
    """
    guards, params = plan.guards, _parameters(plan.guards, growth)
    change = totals.Change()
    # Both nodes of a redirect in the order of their ids.
    leaves = growth.from_node_id if isinstance(growth, RedirectCharge) else None
    if leaves is not None and leaves < growth.node_id:
        change = _credit_source(conn, growth.instance_uuid, leaves)
    unguarded = _charge_node(conn, guards, growth.node_id, params)
    if leaves is not None and leaves > growth.node_id:
        change = _credit_source(conn, growth.instance_uuid, leaves)
    if guards and guards.rules and (broken := locked_rules.broken(conn, guards.rules, growth)):
        raise Undone(RuleBroken(growth.node_id, broken))
    if guards is None or params["shared"] or change.storages:
        change += _charge_storage(conn, guards, growth, change.storages)
    taken = _take_gpus(conn, guards, growth, params)
    # What no node's row guards, the cluster's does not guard either: an unsized node is in no total.
    cluster_guard = payer.CLUSTER_FORCED if guards is None or unguarded else payer.CLUSTER_GUARD
    if plan.key is not None:
        idempotency.keep(conn, *plan.key)
    paid = payer.Paid(None)
    if isinstance(growth, AddCharge):
        paid = _add(conn, plan, growth, params, cluster_guard)
    elif isinstance(growth, ResizeCharge):
        paid, shrunk = _resize(conn, plan, growth, params, cluster_guard)
        change += shrunk
    else:
        pays = _reserve(conn, growth, params) if isinstance(growth, ReserveCharge) else _redirect(conn, params)
        plan_rows.write(conn, plan)
        if growth.paid != Amounts():
            paid = _charge_payer(conn, plan, growth, params, pays, cluster_guard)
    totals.apply(conn, change)
    if unguarded and guards is not None:
        named_node = {"node": node_rows.name_of(conn, growth.node_id)}
        events.record(conn, "instance", growth.instance_uuid, UNGUARDED, named_node, level="warning")
    return Admitted(growth.node_id, paid.payer, paid.over_claim, unguarded=unguarded, gpu_uuids=taken.uuids)


def is_plain(plan: Plan) -> bool:
    """Whether a plan may share its transaction: a guarded new charge without GPUs or rules, and new rows only."""
    charge, guards = plan.charge, plan.guards
    return (
        isinstance(charge, AddCharge) and guards is not None and not (charge.gpus.count or guards.rules or plan.changes)
    )


def grow_together(conn: Connection, plans: Sequence[Plan]) -> dict[int, Admitted]:
    """Write the plain plans that their nodes admit, in two round trips. Return those, by their index.

    Raises:
        GuardRefused, Undone: a payer refused, or a namespace is gone; nothing may be committed.
    """
    growths = {at: plan.charge for at, plan in enumerate(plans) if isinstance(plan.charge, AddCharge)}
    params = {at: _parameters(plans[at].guards, growth) for at, growth in growths.items()}
    namespaces = sorted({growth.namespace for growth in growths.values()})
    # The sort is stable: of two plans for one node, the earlier one gets the room.
    by_node = sorted(growths, key=lambda at: growths[at].node_id)
    batch = Batch(conn)
    for at in by_node:
        NODE_GUARD_WAITING.into(batch, params[at])
    for namespace in namespaces:
        PAYER.into(batch, namespace=namespace)
    answers = iter(batch.send())
    admitted = {at: Admitted(growths[at].node_id) for at in by_node if next(answers).matched == 1}
    claims = {namespace: str(row[0]) for namespace in namespaces if (row := next(answers).row)}
    claim_of = {at: claims.get(growths[at].namespace) for at in sorted(admitted)}

    for at in claim_of:
        if key := plans[at].key:
            idempotency.INSERT.into(batch, idempotency.row_of(*key))
    for at, claim in claim_of.items():
        CHARGES.into(batch, params[at], payer=claim)
    needed = plan_rows.into(batch, *(plans[at] for at in claim_of))
    for claim in sorted(claims.values()):
        LOCK_CLAIM.into(batch, uuid=claim)
    unclaimed = [at for at, claim in claim_of.items() if claim is None]
    if unclaimed:
        total = sum((growths[at].paid for at in unclaimed), Amounts())
        payer.CLUSTER_GUARD.into(batch, params[unclaimed[0]], **total.as_dict())
    written = batch.send()
    plan_rows.check(needed, written)
    if unclaimed and written[-1].matched != 1:
        raise GuardRefused(Stage.CLUSTER)
    for at, claim in claim_of.items():
        if claim is not None:
            paid = _charge_payer(conn, plans[at], growths[at], params[at], claim, payer.CLUSTER_GUARD)
            admitted[at] = Admitted(growths[at].node_id, paid.payer, paid.over_claim)
    return admitted


def _parameters(guards: Guards | None, growth: Growth) -> dict[str, Any]:
    is_incoming = isinstance(growth, ReserveCharge)
    return {
        "instance_uuid": growth.instance_uuid,
        "namespace": growth.namespace,
        "role": "incoming" if is_incoming else "primary",
        # An incoming charge has no payer: no namespace of that name holds a claim.
        "payer_of": "" if is_incoming else growth.namespace,
        "node_id": growth.node_id,
        **growth.added.as_dict(),
        "unjudged": growth.unjudged,
        # With 0 the guard matches no node with shared storage, so no caller can bypass the storage's guard.
        "shared": 0,
        "scheduling": growth.schedulings[0],
        "or_scheduling": growth.schedulings[1],
        "settled": int(growth.settled),
        "settles_in_us": growth.settles_in_seconds * 1_000_000 if isinstance(growth, AddCharge) else 0,
        "gpus": growth.gpus.count,
        "gpus_counted": 0,
        "gpu_kind": growth.gpus.kind,
        "gpu_profile": growth.gpus.profile,
        "sleepy": int(growth.sleepy),
        "sleepy_memory_mb": growth.added.memory_mb if growth.sleepy else 0,
        "demand": growth.demand,
        "target_load": 0 if guards is None else guards.target_load,
        "sample_age_max_us": 0 if guards is None else guards.sample_age_max_seconds * 1_000_000,
        "source": growth.from_node_id if isinstance(growth, RedirectCharge) else None,
    }


def _charge_node(conn: Connection, guards: Guards | None, node_id: int, params: dict[str, Any]) -> bool:
    if guards is None:
        if NODE_FORCED.run(conn, params).rowcount == 1:
            return False
        # The capacity row may have come since; it does not from here on.
        refusal.hold_unsized(conn, node_id)
        return NODE_FORCED.run(conn, params).rowcount == 0
    try:
        guard = NODE_GUARD_WAITING if guards.wait else NODE_GUARD
        matched = guard.run(conn, params).rowcount
        if not matched:
            matched = params["shared"] = guard.run(conn, params, shared=1).rowcount
    except DBAPIError as error:
        if error_number(error) in {LOCK_WAIT_TIMEOUT, STATEMENT_TIMEOUT}:
            raise Undone(Busy(node_id)) from error
        raise
    if matched == 1:
        return False
    if guards.admit_unsized and refusal.is_unsized(conn, node_id):
        return True
    raise GuardRefused(Stage.NODE)


def _take_gpus(conn: Connection, guards: Guards | None, growth: Growth, params: dict[str, Any]) -> gpus.Taken:
    """Give the instance its GPUs, if it asks for any; a charge that is there keeps those it has."""
    if not growth.gpus.count or isinstance(growth, ResizeCharge):
        return gpus.NOTHING_TAKEN
    taken = gpus.take(conn, growth.node_id, growth.instance_uuid, growth.gpus, growth.gpu_uuids)
    if taken is None and guards is not None:
        raise GuardRefused(Stage.GPU)
    if taken is None:
        # The domain is there; which GPUs it has, if any, nobody can say, so its charge holds none.
        params["gpus"] = 0
        payload = {"node_id": growth.node_id, "gpus": growth.gpus.count}
        message = "gpus of an instance are not known where its domain is"
        events.record(conn, "instance", growth.instance_uuid, message, payload, level="error")
        return gpus.NOTHING_TAKEN
    params["gpus_counted"] = taken.counted
    return taken


def _credit_source(conn: Connection, instance_uuid: str, node_id: int) -> totals.Change:
    """Credit the node that holds the draft until now; what it held too little of is recorded."""
    source = release.lock_node(conn, node_id)
    held = release.charges_of(conn, instance_uuid)
    draft = next((one for one in held if (one.role, one.node_id) == ("primary", node_id)), None)
    if draft is None:
        raise ChargeStands
    return release.credit_recorded(conn, draft, source)


def _add(conn: Connection, plan: Plan, growth: AddCharge, params: dict[str, Any], cluster_guard: Sql) -> payer.Paid:
    """Send charge, rows and the cluster's guard in one batch; a claim that pays is charged after it."""
    batch = Batch(conn)
    CHARGE.into(batch, params)
    needed = plan_rows.into(batch, plan)
    cluster_guard.into(batch, params)
    try:
        answers = batch.send()
    except DBAPIError as error:
        if trouble(error) is Trouble.DUPLICATE and release.charges_of(conn, growth.instance_uuid):
            raise ChargeStands from error
        raise
    plan_rows.check(needed, answers)
    if answers[-1].matched == 1:
        return payer.Paid(None)
    named = answers[0].row[0] if answers[0].row else None
    if named is None:
        raise GuardRefused(Stage.CLUSTER)
    return _charge_payer(conn, plan, growth, params, str(named), cluster_guard)


def _redirect(conn: Connection, params: dict[str, Any]) -> str | None:
    """Move the draft; its payer stays, and nothing is added."""
    if CHARGE_MOVED.run(conn, params).rowcount != 1:
        raise ChargeStands
    return None


def _reserve(conn: Connection, growth: ReserveCharge, params: dict[str, Any]) -> str | None:
    """Hold the destination of a move beside the primary charge. Return the claim that this one names."""
    try:
        CHARGE.run(conn, params)
    except DBAPIError as error:
        if trouble(error) is Trouble.DUPLICATE:
            raise ChargeStands from error
        raise
    return moves.reserved(conn, growth).payer


def _resize(
    conn: Connection, plan: Plan, growth: ResizeCharge, params: dict[str, Any], cluster_guard: Sql
) -> tuple[payer.Paid, totals.Change]:
    """Rewrite the charge that the node holds; its payer is charged what grows and credited what shrinks."""
    rewritten = resize_charge.rewrite(conn, growth)
    plan_rows.write(conn, plan)
    paid, clamped = payer.Paid(rewritten.before.payer), list(rewritten.clamped)
    if growth.paid != Amounts():
        paid = _charge_payer(conn, plan, growth, params, paid.payer, cluster_guard)
    if rewritten.shrunk != Amounts():
        clamped += release.give_back(conn, paid.payer, rewritten.shrunk)
    release.record_clamps(conn, growth.instance_uuid, clamped)
    return paid, rewritten.change


def _charge_payer(
    conn: Connection, plan: Plan, growth: Growth, params: dict[str, Any], named: str | None, cluster_guard: Sql
) -> payer.Paid:
    hard = plan.guards is not None and plan.guards.claim_hard
    paid = payer.charge(conn, growth, params, named, cluster_guard, hard=hard)
    if isinstance(paid, Stage):
        raise GuardRefused(paid, named)
    return paid


def _charge_storage(conn: Connection, guards: Guards | None, growth: Growth, left: frozenset[str]) -> totals.Change:
    """Guard the node's shared storage, if it has one, and return what the growth changes in the totals.

    `left` is the storage that a redirect leaves. A guarded growth on a node with local disks needs none of this.
    """
    node = release.lock_node(conn, growth.node_id)
    storages.lock(conn, left | storages.of_nodes([node]))
    if node is None:
        return totals.Change()
    if guards is not None and node["storage"] and storages.room(conn, node, growth).exceeded:
        raise GuardRefused(Stage.NODE)
    return totals.of_use(node, growth.added.as_dict())

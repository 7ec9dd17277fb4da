"""Admission: `grow` is the only function that increases the use of a node.

Each guard is the WHERE clause of the UPDATE that takes the capacity. If it matches no row, the transaction is rolled
back. The steps follow the lock order, which every writer in the ledger keeps:

    1. nodes, by id       guard: every dimension, demand, state, scheduling, sample age; then the placement rules,
                          the instance's own and those of its neighbours
    2. storages, by name  guard: the shared disk counter
    3. supplies           guard: GPUs, hardware and custom resources (`supply_guard.py`); shared counters by name
    4. idempotency key; then the namespace, for an identity or a name; then networks, by name, and addresses
    5. charges, instances, operations
    6. quotas, by name    guard: what grows (`quotas/quota_guard.py`)
       claims, by uuid    guard: only under hard enforcement; then their limits on resources
    7. the cluster        guard: unclaimed capacity; last, because all transactions compete for it

Each step returns a value (`one_admission.py`).

A create takes one round trip for step 1, one for steps 5 and 7, and the COMMIT. Each shared storage adds one; rules,
supplies and a quota add some. A batch takes the same, and one more for each create that binds cards or locks memory.
"""

from collections import defaultdict
from collections.abc import Collection, Sequence
from dataclasses import replace
from typing import Any

from sqlalchemy import Connection
from sqlalchemy.exc import DBAPIError

from fleet.ledger import plan_rows, takeovers
from fleet.ledger.capacity import (
    charges,
    claim_resource_guard,
    failure_reserve,
    locked_memory,
    locked_rules,
    lost_overcommit,
    moves,
    payer,
    resize_charge,
    storages,
    supply_guard,
)
from fleet.ledger.capacity.holdings import LockedStocks
from fleet.ledger.capacity.one_admission import Admission, NodeCharged, Payment
from fleet.ledger.capacity.release import Credits
from fleet.ledger.capacity.rule_scope import RuleScope
from fleet.ledger.capacity.totals import TotalsChange
from fleet.ledger.db.driver_errors import LOCK_WAIT_TIMEOUT, STATEMENT_TIMEOUT, Trouble, classify, error_number
from fleet.ledger.db.statements import NO_WAIT, Batch, Insert, Sql
from fleet.ledger.networks import address_dependencies, addresses, allocation
from fleet.ledger.nodes import node_rows, returning
from fleet.ledger.plan import (
    AddCharge,
    ChargeConflict,
    Growth,
    GuardRefused,
    LastResortCharge,
    Outdated,
    Plan,
    RedirectCharge,
    ReserveCharge,
    ResizeCharge,
    Rollback,
)
from fleet.ledger.quotas import quota_counters, quota_guard
from fleet.ledger.records import events, instances
from fleet.ledger.records.access import namespaces
from fleet.ledger.records.instance_queries import identities, instance_names, watches
from fleet.ledger.records.requests import idempotency
from fleet.model.access.actor import FLEET
from fleet.model.capacity.admission import Admitted, Busy, Refused, Stage
from fleet.model.capacity.resources import Amounts
from fleet.model.capacity.supply import Need
from fleet.model.errors import NameTaken
from fleet.model.hardware.hardware import options_of
from fleet.model.lifecycle import Origin
from fleet.model.networks.address_dependencies import floating_addresses
from fleet.model.request import InstanceRequest
from fleet.model.scheduling.neighbour_rules import Break
from fleet.placement.walk import FINAL_WAIT_SECONDS

UNGUARDED = "instance placed without capacity guard"
BATCH_TOPOLOGY_NODES_MAX = 128  # a batch locks no larger topology, because all its creates would wait for that

_CHARGE_NODE = """
    UPDATE scheduler_node_capacity SET
        used_cpus = used_cpus + :cpus,
        used_memory_mb = used_memory_mb + :memory_mb,
        used_disk_gb = used_disk_gb + :disk_gb,
        used_instances = used_instances + :instances,
        pending_memory_mb = pending_memory_mb + :memory_mb,
        pending_disk_gb = pending_disk_gb + :disk_gb,
        sleepy_memory_mb = sleepy_memory_mb + :sleepy * :memory_mb,
        expected_demand = ROUND(expected_demand + :demand, 3),
        generation = generation + 1,
        updated_at = {now}
    WHERE node_id = :node_id
"""
# The demand clause leaves the request out on purpose: it asks whether the node is over its target already.
# On shared storage, step 2 guards the disk.
_GUARD = """
    AND state = 'active' AND scheduling IN :schedulings AND counted = 1 AND sample_at > {now} - :sample_age_max_us
    AND (:cpus <= :unchecked OR limit_cpus IS NULL OR used_cpus + :cpus <= limit_cpus)
    AND (:memory_mb <= :unchecked_mb OR limit_memory_mb IS NULL OR used_memory_mb + :memory_mb <= limit_memory_mb)
    AND (storage <> '' OR :disk_gb <= :unchecked OR limit_disk_gb IS NULL
         OR used_disk_gb + :disk_gb <= limit_disk_gb)
    AND (:instances <= :unchecked OR limit_instances IS NULL OR used_instances + :instances <= limit_instances)
    AND (:target_load <= 0 OR :cpus <= :unchecked OR cpu_load_1 IS NULL OR cpu_schedulable IS NULL
         OR ROUND(cpu_load_1 + expected_demand - :target_load * cpu_schedulable, 3) <= 0)
"""
_SHORT_WAIT = f"max_statement_time = {FINAL_WAIT_SECONDS}"  # a lock timeout can only be whole seconds
NODE_GUARD = Sql(_CHARGE_NODE + _GUARD, NO_WAIT)
NODE_GUARD_WAITING = Sql(_CHARGE_NODE + _GUARD, _SHORT_WAIT)
NODE_FORCED = Sql(_CHARGE_NODE)
# These two lock a node that has no capacity row. Its first sample waits for the lock, and then counts our charge.
HOLD_NODE = Sql("SELECT id FROM nodes WHERE id = :node_id {share}")
HOLD_UNSIZED = Sql(f"""
    SELECT n.id FROM nodes n LEFT JOIN scheduler_node_capacity c ON c.node_id = n.id
    WHERE n.id = :node_id AND c.node_id IS NULL AND n.state = 'created' AND n.scheduling = 'enabled'
        AND NOT {returning.AWAITS_COMPARISON} {{share}}
""")
# An operator's cordon ends that state, under the lock that the guard has taken.
IS_LAST_RESORT = Sql("""
    SELECT 1 FROM nodes
    WHERE id = :node_id AND (scheduling = 'enabled' OR (auto_cordoned AND return_state = 'last_resort'))
""")
# Takes no lock. `payer.charge` handles a claim that ends meanwhile, and the reconciler one that begins.
# A row without a uuid is a quota; `quota_limits.put` handles one that begins.
PAYERS = Sql("""
    SELECT namespace, uuid FROM namespace_claims WHERE active_namespace IN :names AND expires_at > {now}
    UNION ALL SELECT namespace, NULL FROM namespace_quotas WHERE namespace IN :names
""")
LOCK_CLAIMS = Sql(
    "SELECT 1 FROM namespace_claims {by_primary_key} WHERE uuid IN :uuids ORDER BY uuid {for_update}", _SHORT_WAIT
)
CHARGE = Insert("""
    INSERT INTO charges (instance_uuid, role, node_id, namespace, payer, cpus, memory_mb, disk_gb, instances,
                         gpus, gpus_counted, gpu_kind, gpu_profile, holdings, sleepy, placed_at, settled_at,
                         operation_uuid, exclusive_cpus, exclusive_memory_mb)
    VALUES (:instance_uuid, :role, :node_id, :namespace, :payer, :cpus, :memory_mb, :disk_gb, :instances,
            :gpus, :gpus_counted, :gpu_kind, :gpu_profile, :holdings, :sleepy, {now},
            CASE WHEN :settled = 1 THEN {now} + :settles_in_us END, :holder, :exclusive_cpus, :exclusive_memory_mb)
""")
# The size must match: the source was credited with what the charge holds, the destination charged with the plan's.
MOVE_CHARGE = Sql("""
    UPDATE charges SET node_id = :node_id, placed_at = {now}, settled_at = CASE WHEN :settled = 1 THEN {now} END,
        gpus = :gpus, gpus_counted = :gpus_counted, holdings = :holdings,
        grown_cpus = 0, grown_memory_mb = 0, grown_disk_gb = 0, grown_at = NULL
    WHERE instance_uuid = :instance_uuid AND role = 'primary' AND node_id = :source
        AND (:settled = 1 OR (settled_at IS NULL AND gpus = :gpus))
        AND cpus = :cpus AND memory_mb = :memory_mb AND disk_gb = :disk_gb
        AND gpu_kind = :gpu_kind AND gpu_profile = :gpu_profile AND sleepy = :sleepy
""")


def can_share(request: InstanceRequest) -> bool:
    """Whether a create may share its transaction. These features lock rows that other creates need too."""
    return not (request.fixed_addresses or request.snapshot)


def grow(conn: Connection, plans: Sequence[Plan], *, is_group: bool = False) -> dict[int, Admitted]:
    """Write one growth of any kind, or a batch of creates that `can_share`. Return the admitted plans by their index.

    A batch leaves out a plan that fails steps 1 to 3. Every other refusal raises `GuardRefused`, `ChargeConflict` or
    `Rollback`, or one of `allocation.REFUSALS`, and the caller must roll back.
    With `is_group`, the creates are one request: none can continue alone.
    """
    paid = _grow_one(conn, plans[0]) if len(plans) == 1 else _grow_batch(conn, plans, is_group=is_group)
    over_resources = claim_resource_guard.check(conn, paid)
    lost_overcommit.check(conn, paid)
    outcomes = {
        admission.growth.instance_uuid: admission.outcome(payment, over_resources.get(admission, ()))
        for admission, payment in paid.items()
    }
    if any(admission.keeps_reserve for admission in paid):  # only under SURVIVE=node
        left_out = [plan.growth for plan in plans if plan.growth.instance_uuid not in outcomes]
        failure_reserve.check(conn, paid, left_out)
    uuids = (plan.growth.instance_uuid for plan in plans)
    return {index: outcomes[uuid] for index, uuid in enumerate(uuids) if uuid in outcomes}


def _grow_one(conn: Connection, plan: Plan) -> dict[Admission, Payment]:
    growth = plan.growth
    refunds = Credits(conn, growth.instance_uuid)

    # Step 1. A redirect also credits the node that it leaves.
    source = growth.from_node_id if isinstance(growth, RedirectCharge) else growth.node_id
    if source < growth.node_id:
        _credit_source(conn, growth.instance_uuid, source, refunds)
    node = _charge_one_node(conn, plan)
    if isinstance(growth, LastResortCharge) and not IS_LAST_RESORT.first(conn, node_id=growth.node_id):
        raise GuardRefused(Stage.NODE)
    if source > growth.node_id:
        _credit_source(conn, growth.instance_uuid, source, refunds)
    breaks = _check_rules(conn, node) if node.has_rules_to_check else ()

    # Step 2. A guarded growth on a node with local disks changes no storage and no total.
    if isinstance(growth, AddCharge) and node.is_guarded:
        if not _charge_storages(conn, [node]):
            raise GuardRefused(Stage.NODE)
    elif plan.guards is None or node.mount is not None or refunds.totals.storages:
        row = node_rows.lock(conn, growth.node_id)
        refunds.totals.add_use(row, growth.added)
        storages.lock(conn, refunds.totals.storages)
        if plan.guards is not None and row and row["storage"] and storages.check(conn, row, growth).exceeded:
            raise GuardRefused(Stage.NODE)

    # Step 3. A move does not lock its source, so `moves.begin` compares the charge again.
    primary = [] if isinstance(growth, AddCharge) else charges.of_instance(conn, growth.instance_uuid, "primary")
    before = next(iter(primary), None)
    stocks = LockedStocks(conn, _needs_of([node]), before.holdings if before else ())
    supplied = supply_guard.take(conn, plan, before, stocks, refunds.totals)
    if isinstance(supplied, Refused):
        raise Rollback(supplied)
    if node.is_guarded and _may_unlock_memory(growth):
        _check_memory(conn, growth.node_id)
    admission = Admission(node=node, breaks=breaks, supplied=supplied, before=before)

    # Step 4
    if plan.key is not None:
        idempotency.keep(conn, *plan.key)
    admission = _with_identity_and_addresses(conn, plan, admission)

    # Steps 5 to 7
    payment = (
        _add_charge(conn, admission) if isinstance(growth, AddCharge) else _change_charge(conn, admission, refunds)
    )
    refunds.finish()
    if plan.guards is not None and not node.has_row:
        payload = {"node": node_rows.name_of(conn, growth.node_id)}
        events.record(conn, "instance", growth.instance_uuid, UNGUARDED, payload, "warning", by=FLEET)
    return {admission: payment}


def _with_identity_and_addresses(conn: Connection, plan: Plan, admission: Admission) -> Admission:
    # A rebuild of the ledger records a guest that has its identity and its addresses already.
    new = plan.instance if plan.instance is not None and plan.instance.origin is Origin.CREATED else None
    if new is not None and plan.takeover is not None:
        takeovers.set_aside(conn, plan.takeover, new)
    elif new is not None and new.request.identity is not None:
        identities.reserve(conn, new)
    elif new is not None and new.request.fixed_addresses:
        namespaces.TOUCH.run(conn, name=new.namespace)  # for the lock order
    (admission,) = _with_addresses(Batch(conn), [admission])
    if new is not None:
        original = plan.takeover.uuid if plan.takeover else None
        addresses.reserve(conn, new.uuid, addresses.named_by(new.request), original)
    if new is not None and new.request.identity is not None:
        for floating in sorted(floating_addresses(new.request.stored())):
            addresses.reserve_floating(conn, new.uuid, addresses.Address(*floating))
    if plan.joins is not None and (plan.joins.request.fixed_addresses or plan.joins.is_return):
        address_dependencies.hold(conn, plan.growth.instance_uuid, plan.joins.request.stored())
    return admission


def _grow_batch(conn: Connection, plans: Sequence[Plan], *, is_group: bool) -> dict[Admission, Payment]:
    """Return the creates that are admitted. Each is judged with the earlier creates that have passed."""
    # Step 1
    charged = [node for node in _charge_nodes(conn, NODE_GUARD_WAITING, plans) if node.has_row]
    changes = {}
    if any(node.has_rules_to_check for node in charged):
        changes = {
            node: locked_rules.change_of(conn, node.plan, may_be_watched=node.may_be_watched) for node in charged
        }
    rule_scope = RuleScope(
        conn, list(changes.values()), topology_nodes_max=None if is_group else BATCH_TOPOLOGY_NODES_MAX
    )

    # Step 2
    with_disk = _charge_storages(conn, quota_guard.within_quota(conn, charged))

    # Step 3. The rules are judged here too, because only a create that gets its supplies is a neighbour of the next.
    stocks = LockedStocks(conn, _needs_of(with_disk), defers=True)
    totals = TotalsChange()
    admitted = []
    for node in with_disk:
        verdict = locked_rules.judge(rule_scope, changes[node], node.plan.growth.arrival) if changes else ()
        if not isinstance(verdict, tuple):
            continue
        supplied = supply_guard.take(conn, node.plan, None, stocks, totals)
        if isinstance(supplied, Refused):
            continue
        admitted.append(Admission(node=node, breaks=verdict, supplied=supplied))
        if changes:
            rule_scope.add(changes[node])
    stocks.flush()
    passed = {admission.node for admission in admitted}
    _refund(conn, [node for node in charged if node not in passed], with_disk)

    # Steps 4 to 7
    batch = Batch(conn)
    for admission in admitted:
        if admission.plan.key is not None and is_group:
            idempotency.keep(conn, *admission.plan.key)  # it replaces an expired key
        elif admission.plan.key is not None:
            idempotency.INSERT.into(batch, idempotency.row_of(*admission.plan.key))
    admitted = _with_addresses(batch, admitted)
    try:
        paid = _write_creates(batch, admitted)
    except NameTaken:  # this concerns one of the creates
        raise Rollback(Outdated("name")) from None
    totals.apply(conn)
    return paid


def _charge_nodes(conn: Connection, statement: Sql, plans: Sequence[Plan]) -> list[NodeCharged]:
    """Run a node statement for each plan. The same round trip reads storages, payers and the watchers of tags."""
    growths = [plan.growth for plan in plans]
    # The sort is stable: of two plans for one node, the earlier plan gets the capacity.
    lock_order = sorted(range(len(plans)), key=lambda index: growths[index].node_id)
    tags: dict[str, set[str]] = {}
    for growth in growths:
        if growth.arrival is not None:
            own = watches.digests(growth.namespace, dict(growth.arrival.tags))
            tags.setdefault(growth.namespace, set()).update(own)

    batch = Batch(conn)
    for index in lock_order:
        statement.into(batch, _node_values(plans[index]))
    storages.MOUNTS.into(batch, nodes={growth.node_id for growth in growths})
    PAYERS.into(batch, names={growth.namespace for growth in growths})
    for digests in tags.values():
        watches.MAY_BE_WATCHED.into(batch, digests=digests)
    results = iter(batch.send())
    matched = {index for index in lock_order if next(results).matched == 1}
    mounts = {node_id: storages.Mount(storage, limit_gb) for node_id, storage, limit_gb in next(results).rows}
    payers = next(results).rows
    claims = {namespace: uuid for namespace, uuid in payers if uuid is not None}
    with_quota = {namespace for namespace, uuid in payers if uuid is None}
    watched = {namespace for namespace in tags if any(next(results).row or ())}
    return [
        NodeCharged(
            plan=plans[index],
            claim=claims.get(growth.namespace),
            # Only a match holds the node's lock, which keeps new watchers away, and makes a new quota wait.
            may_have_quota=growth.namespace in with_quota or index not in matched,
            may_be_watched=growth.arrival is not None and (growth.namespace in watched or index not in matched),
            has_row=index in matched,
            mount=mounts.get(growth.node_id),
        )
        for index, growth in enumerate(growths)
    ]


def _charge_one_node(conn: Connection, plan: Plan) -> NodeCharged:
    guards = plan.guards
    node_id = plan.growth.node_id
    if guards is None:
        (node,) = _charge_nodes(conn, NODE_FORCED, [plan])
        if node.has_row:
            return node
        # The first sample may have created the capacity row before we got this lock.
        HOLD_NODE.first(conn, node_id=node_id)
        matched = NODE_FORCED.run(conn, _node_values(plan)).rowcount
        return replace(node, has_row=matched == 1)
    guard = NODE_GUARD_WAITING if guards.wait else NODE_GUARD
    try:
        (node,) = _charge_nodes(conn, guard, [plan])
    except DBAPIError as error:
        if error_number(error) in {LOCK_WAIT_TIMEOUT, STATEMENT_TIMEOUT}:
            raise Rollback(Busy(node_id)) from error
        raise
    if node.has_row or (guards.admit_unsized and HOLD_UNSIZED.first(conn, node_id=node_id)):
        return node
    raise GuardRefused(Stage.NODE)


def _node_values(plan: Plan) -> dict[str, Any]:
    growth = plan.growth
    guards = plan.guards
    return {
        **growth.added.as_dict(),
        "node_id": growth.node_id,
        "sleepy": growth.sleepy,
        "demand": growth.demand,
        "schedulings": growth.schedulings,
        "unchecked": growth.unchecked_up_to,
        "unchecked_mb": growth.added.memory_mb if _may_unlock_memory(growth) else growth.unchecked_up_to,
        "target_load": guards and guards.target_load,
        "sample_age_max_us": guards and guards.sample_age_max_seconds * 1_000_000,
    }


def _charge_storages(conn: Connection, creates: Sequence[NodeCharged]) -> list[NodeCharged]:
    """Step 2 for guarded creates, alone or in a batch. Return those whose disks have room."""
    disks = {node: (node.mount, node.plan.growth.added.disk_gb) for node in creates if node.mount is not None}
    has_room = dict(zip(disks, storages.take(conn, list(disks.values())), strict=True))
    return [node for node in creates if node.mount is None or has_room[node]]


def _refund(conn: Connection, left_out: Sequence[NodeCharged], with_disk: Collection[NodeCharged]) -> None:
    """Undo step 1 for the creates that a batch leaves out, and step 2 for those that have passed it."""
    batch = Batch(conn)
    for node in left_out:
        growth = node.plan.growth
        NODE_FORCED.into(batch, _node_values(node.plan), **(-growth.added).as_dict(), demand=-growth.demand)
        if node.mount is not None and node in with_disk:
            storages.ADD.into(batch, name=node.mount.storage, disk_gb=-growth.added.disk_gb)
    batch.send()


def _credit_source(conn: Connection, instance_uuid: str, node_id: int, refunds: Credits) -> None:
    node = node_rows.lock(conn, node_id)
    held = charges.of_instance(conn, instance_uuid, "primary")
    if not held or held[0].node_id != node_id:
        raise ChargeConflict
    refunds.remove_from_node(conn, held[0], node)
    locked_memory.restore_limit(conn, node_id, held[0].holdings, refunds.totals)


def _check_rules(conn: Connection, node: NodeCharged) -> tuple[Break, ...]:
    """Raise `Rollback` if the instance may not come to its node. Return the constraints of others that it breaks."""
    change = locked_rules.change_of(conn, node.plan, may_be_watched=node.may_be_watched)
    verdict = locked_rules.judge(RuleScope(conn, [change]), change, node.plan.growth.arrival)
    if not isinstance(verdict, tuple):
        raise Rollback(verdict)
    return verdict


def _needs_of(charged: Sequence[NodeCharged]) -> list[tuple[int, Need]]:
    return [(node.plan.growth.node_id, need) for node in charged for need in node.plan.growth.needs]


def _with_addresses(batch: Batch, admitted: Sequence[Admission]) -> list[Admission]:
    plans = allocation.with_addresses(batch, [admission.plan for admission in admitted])
    return [
        admission if plan is admission.plan else replace(admission, node=replace(admission.node, plan=plan))
        for admission, plan in zip(admitted, plans, strict=True)
    ]


def _add_charge(conn: Connection, admission: Admission) -> Payment:
    """Steps 5 to 7 for the first charge of an instance."""
    try:
        return _write_creates(Batch(conn), [admission])[admission]
    except DBAPIError as error:
        if classify(error) is Trouble.DUPLICATE and charges.of_instance(conn, admission.growth.instance_uuid):
            raise ChargeConflict from error
        raise


def _write_creates(batch: Batch, admitted: Sequence[Admission]) -> dict[Admission, Payment]:
    """Send the charges, the rows and each payer's guard for the sum of its creates in one round trip.

    A claim that has ended or lacks room for its sum is then charged one create at a time. That comes after the
    cluster's row, so the claims are locked before it. A single create needs neither that lock nor a sum.
    """
    by_payer = defaultdict[str | None, list[Admission]](list)
    for admission in admitted:
        by_payer[admission.node.claim].append(admission)
        CHARGE.into(batch, admission.charge_values(), role="primary", payer=admission.node.claim, holder=None)
    required = plan_rows.into(batch, *(admission.plan_with_events() for admission in admitted))
    named = [new for admission in admitted if (new := admission.plan.instance) and new.needs_free_name]
    names_position = len(batch)
    if named:
        instance_names.count_named(batch, named)
    limited = quota_guard.limited_namespaces(admission.node for admission in admitted)
    quotas_position = len(batch)
    if limited:
        quota_counters.LOCK.into(batch, names=limited)
        quota_counters.FAILED_CREATES.into(batch, names=limited)
    claim_guards = {}  # the position in the batch, by claim
    claims = [uuid for uuid in by_payer if uuid is not None]
    if claims and len(admitted) > 1:
        LOCK_CLAIMS.into(batch, uuids=claims)
        for uuid in claims:
            claim_guards[uuid] = len(batch)
            payer.charge_sum(batch, by_payer[uuid], uuid)
    if None in by_payer:
        payer.charge_sum(batch, by_payer[None], None)

    results = batch.send()
    plan_rows.check(required, results)
    if named:
        instance_names.require_unique(batch.connection, named, results[names_position].rows[0][0])
    if limited:
        quotas = quota_counters.with_failed_creates(results[quotas_position], results[quotas_position + 1])
        quota_guard.charge_creates(batch.connection, quotas, admitted)
    if None in by_payer and results[-1].matched != 1:
        raise GuardRefused(Stage.CLUSTER)
    charged_claims = {uuid for uuid, position in claim_guards.items() if results[position].matched == 1}
    paid = {}
    for admission in admitted:
        claim = admission.node.claim
        has_paid = claim is None or claim in charged_claims
        paid[admission] = Payment(claim) if has_paid else payer.charge(batch.connection, admission, claim)
    return paid


def _change_charge(conn: Connection, admission: Admission, refunds: Credits) -> Payment:
    """Steps 5 to 7 for an instance that has a charge. Its payer stays, and pays only the increase."""
    growth = admission.growth
    holdings = admission.supplied.holdings
    match growth:
        case RedirectCharge():
            if MOVE_CHARGE.run(conn, admission.charge_values(), source=growth.from_node_id).rowcount != 1:
                raise ChargeConflict
            assert admission.before is not None
            before = admission.before
        case ReserveCharge():
            move = admission.plan.operation
            holder = move.uuid if move else None
            try:
                CHARGE.run(conn, admission.charge_values(), role="incoming", payer=None, holder=holder)
            except DBAPIError as error:
                if classify(error) is Trouble.DUPLICATE:
                    raise ChargeConflict from error
                raise
            before = moves.begin(conn, growth, admission.held)
        case _:
            assert isinstance(growth, ResizeCharge)
            before = resize_charge.rewrite(conn, growth, holdings, refunds)
    changes_exclusive = admission.exclusive != admission.exclusive_before
    if changes_exclusive:
        charges.SET_EXCLUSIVE.run(conn, admission.exclusive.as_dict(), instance_uuid=growth.instance_uuid)
    plan_rows.write(Batch(conn), admission.plan_with_events())
    if isinstance(growth, ResizeCharge) and growth.sets_resources:
        instances.set_options(conn, growth.instance_uuid, options_of(holdings))
    if admission.node.may_have_quota:
        quota_guard.charge_change(conn, admission.plan, before)
    payment = Payment(before.payer)
    if growth.paid != Amounts() or changes_exclusive:
        payment = payer.charge(conn, admission, before.payer)
    refunds.to_payer(payment.claim, growth.shrunk)
    return payment


def _may_unlock_memory(growth: Growth) -> bool:
    """That would raise the node's limit. So its memory is compared after step 3, and not in step 1."""
    return isinstance(growth, ResizeCharge) and growth.sets_resources and growth.added.memory_mb > 0


def _check_memory(conn: Connection, node_id: int) -> None:
    row = node_rows.lock(conn, node_id)
    if row and row["limit_memory_mb"] is not None and row["used_memory_mb"] > row["limit_memory_mb"]:
        raise GuardRefused(Stage.NODE)

"""Admission: `grow` is the only function that increases the use of a node.

Each guard is the WHERE clause of the UPDATE that takes the capacity. If it matches no row, the transaction is rolled
back. The steps follow the lock order, which every writer in the ledger keeps:

    1. nodes, by id       guard: every dimension, demand, state, scheduling, sample age; then the placement rules,
                          the instance's own and those of its neighbours
    2. storages, by name  guard: the shared disk counter
    3. supplies           guard: GPUs, hardware and custom resources (`holdings.py`); shared counters are locked by name
    4. idempotency key; then the namespace, for a unique name; then the addresses that the request names
    5. charges, instances, operations
    6. claims, by uuid    guard: only under hard enforcement; then their quotas
    7. the cluster        guard: unclaimed capacity; last, because all transactions compete for it

A create takes one round trip for step 1, one for steps 5 and 7, and the COMMIT. Rules and supplies add some. A
batch of creates takes the same, and one more for each create that needs GPUs or locks memory.
"""

from collections.abc import Collection, Sequence
from dataclasses import replace

from sqlalchemy import Connection
from sqlalchemy.exc import DBAPIError

from fleet.ledger import plan_rows
from fleet.ledger.capacity import (
    charges,
    cluster,
    failure_reserve,
    locked_memory,
    moves,
    quota_guard,
    resize_charge,
    storages,
)
from fleet.ledger.capacity.holdings import LockedStocks
from fleet.ledger.capacity.one_admission import Admission
from fleet.ledger.capacity.release import LOCK_CLUSTER, Credits
from fleet.ledger.capacity.rule_scope import RuleScope
from fleet.ledger.capacity.totals import TotalsChange
from fleet.ledger.db.driver_errors import LOCK_WAIT_TIMEOUT, STATEMENT_TIMEOUT, Trouble, classify, error_number
from fleet.ledger.db.statements import NO_WAIT, Batch, Insert, Sql
from fleet.ledger.nodes import node_rows, returning
from fleet.ledger.plan import (
    AddCharge,
    ChargeConflict,
    GuardRefused,
    Plan,
    RedirectCharge,
    ReserveCharge,
    ResizeCharge,
    Rollback,
)
from fleet.ledger.records import addresses, events, idempotency, instance_names, instances, watches
from fleet.model.admission import Admitted, Busy, Stage
from fleet.model.hardware import options_of
from fleet.model.lifecycle import Origin
from fleet.model.request import InstanceRequest
from fleet.model.resources import Amounts
from fleet.placement.walk import FINAL_WAIT_SECONDS

UNGUARDED = "instance placed without capacity guard"
BATCH_GROUP_NODES_MAX = 128  # a batch locks and reads no larger group, because all its creates would wait for that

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
_GUARD = """
    AND state = 'active' AND scheduling IN :schedulings AND counted = 1 AND sample_at > {now} - :sample_age_max_us
    AND (:cpus <= :unchecked OR limit_cpus IS NULL OR used_cpus + :cpus <= limit_cpus)
    AND (:memory_mb <= :unchecked OR limit_memory_mb IS NULL OR used_memory_mb + :memory_mb <= limit_memory_mb)
    AND (storage <> '') = :shared
    AND (:shared = 1 OR :disk_gb <= :unchecked OR limit_disk_gb IS NULL OR used_disk_gb + :disk_gb <= limit_disk_gb)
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
# Takes no lock. `payer.charge` handles a claim that ends meanwhile, and the reconciler one that begins.
PAYER = Sql("SELECT uuid FROM namespace_claims WHERE active_namespace = :namespace AND expires_at > {now}")
LOCK_CLAIM = Sql("SELECT 1 FROM namespace_claims WHERE uuid = :uuid {for_update}", _SHORT_WAIT)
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
    return not (request.unique_name or request.fixed_addresses or request.snapshot)


def grow(conn: Connection, plans: Sequence[Plan]) -> dict[int, Admitted]:
    """Write one growth of any kind, or a batch of creates that `can_share`. Return the admitted plans by their index.

    A batch leaves out a plan that fails steps 1 to 3. Every other refusal raises `GuardRefused`, `ChargeConflict` or
    `Rollback`, and the caller must roll back.
    """
    admissions = [Admission(plan) for plan in plans]
    if len(admissions) == 1:
        _grow_one(conn, admissions[0])
        admitted = admissions
    else:
        admitted = _grow_batch(conn, admissions)
    quota_guard.check(conn, admitted)
    if any(admission.lost_for_good.memory_mb for admission in admitted):
        _check_lowered_total(conn, admitted)
    if any(admission.keeps_reserve for admission in admitted):  # only under SURVIVE=node
        failure_reserve.check(conn, admitted, left_out=set(admissions) - set(admitted))
    return {index: admission.result for index, admission in enumerate(admissions) if admission in admitted}


def _grow_one(conn: Connection, admission: Admission) -> None:
    growth = admission.growth
    refunds = Credits(conn, growth.instance_uuid)

    # Step 1. A redirect also credits the node that it leaves.
    source = growth.from_node_id if isinstance(growth, RedirectCharge) else growth.node_id
    for node_id in sorted({source, growth.node_id}):
        if node_id == growth.node_id:
            _charge_one_node(conn, admission)
        else:
            _credit_source(conn, growth.instance_uuid, source, refunds)
    if admission.has_rules_to_check:
        change = admission.as_change(conn)
        if refusal := admission.check_rules(RuleScope(conn, [change]), change):
            raise Rollback(refusal)

    # Step 2. A guarded growth on a node with local disks changes no storage and no total.
    if admission.guards is None or admission.on_shared_storage or refunds.totals.storages:
        node = node_rows.lock(conn, growth.node_id)
        refunds.totals.add_use(node, growth.added)
        storages.lock(conn, refunds.totals.storages)
        if admission.guards is not None and node and node["storage"] and storages.check(conn, node, growth).exceeded:
            raise GuardRefused(Stage.NODE)

    # Step 3
    admission.read_charge(conn)
    if refused := admission.take_supplies(conn, _stocks_for(conn, [admission]), refunds.totals):
        raise Rollback(refused)

    # Step 4
    if admission.plan.key is not None:
        idempotency.keep(conn, *admission.plan.key)
    new = admission.plan.instance
    if new is not None and new.request.unique_name:
        instance_names.reserve(conn, new.namespace, new.request.name)
    if new is not None and new.request.fixed_addresses and new.origin is Origin.CREATED:
        addresses.reserve(conn, new.uuid, addresses.named_by(new.request))

    # Steps 5 to 7
    if isinstance(growth, AddCharge):
        try:
            _write_creates(Batch(conn), [admission])
        except DBAPIError as error:
            if classify(error) is Trouble.DUPLICATE and charges.of_instance(conn, growth.instance_uuid):
                raise ChargeConflict from error
            raise
    else:
        _change_charge(conn, admission, refunds)
    refunds.finish()
    if admission.result.unguarded and admission.guards is not None:
        payload = {"node": node_rows.name_of(conn, growth.node_id)}
        events.record(conn, "instance", growth.instance_uuid, UNGUARDED, payload, "warning")


def _grow_batch(conn: Connection, admissions: Sequence[Admission]) -> list[Admission]:
    """Return the creates that are admitted. Each is judged with the earlier ones that have passed."""
    # Steps 1 and 3. There is no step 2, because the guard matches no node with shared storage.
    charged = _charge_nodes(conn, NODE_GUARD_WAITING, admissions)
    changes = {}
    if any(admission.has_rules_to_check for admission in charged):
        changes = {admission: admission.as_change(conn) for admission in charged}
    rule_scope = RuleScope(conn, list(changes.values()), group_nodes_max=BATCH_GROUP_NODES_MAX)
    stocks = _stocks_for(conn, charged, defers=True)
    admitted = []
    totals = TotalsChange()
    refunds = Batch(conn)
    for admission in charged:
        change = changes.get(admission)
        breaks_rule = change is not None and admission.check_rules(rule_scope, change) is not None
        if breaks_rule or admission.take_supplies(conn, stocks, totals) is not None:
            growth = admission.growth
            NODE_FORCED.into(refunds, admission.node_values(), **(-growth.added).as_dict(), demand=-growth.demand)
            continue
        admitted.append(admission)
        if change is not None:
            rule_scope.add(change)
    stocks.flush()
    refunds.send()

    # Steps 4 to 7
    batch = Batch(conn)
    for admission in admitted:
        if admission.plan.key is not None:
            idempotency.INSERT.into(batch, idempotency.row_of(*admission.plan.key))
    _write_creates(batch, admitted, claims_to_lock={admission.claim for admission in admitted if admission.claim})
    totals.apply(conn)
    return admitted


def _charge_nodes(conn: Connection, statement: Sql, admissions: Sequence[Admission]) -> list[Admission]:
    """Run a node statement for each admission, and return those that match.

    The same round trip reads the payers, and whether the tags have watchers.
    """
    # The sort is stable: of two plans for one node, the earlier one gets the capacity.
    by_node = sorted(admissions, key=lambda admission: admission.growth.node_id)
    namespaces = {admission.growth.namespace for admission in admissions if isinstance(admission.growth, AddCharge)}
    batch = Batch(conn)
    for admission in by_node:
        statement.into(batch, admission.node_values())
    for namespace in namespaces:
        PAYER.into(batch, namespace=namespace)
    tags: dict[str, set[str]] = {}
    for growth in (admission.growth for admission in admissions):
        if growth.arrival is not None:
            tags.setdefault(growth.namespace, set()).update(
                watches.digests(growth.namespace, dict(growth.arrival.tags))
            )
    for namespace, digests in tags.items():
        watches.MAY_BE_WATCHED.into(batch, namespace=namespace, digests=digests)
    results = iter(batch.send())
    matched = {admission for admission in by_node if next(results).matched == 1}
    claims = {namespace: row[0] for namespace in namespaces if (row := next(results).row)}
    watched = {namespace for namespace in tags if any(next(results).row or ())}
    for admission in admissions:
        admission.claim = claims.get(admission.growth.namespace)
        if admission in matched and admission.growth.namespace not in watched:  # only a match holds the node's lock
            admission.may_be_watched = False
    return [admission for admission in admissions if admission in matched]


def _charge_one_node(conn: Connection, admission: Admission) -> None:
    guards = admission.guards
    node_id = admission.growth.node_id
    if guards is None:
        if not _charge_nodes(conn, NODE_FORCED, [admission]):
            # The first sample may have created the capacity row before we got this lock.
            HOLD_NODE.first(conn, node_id=node_id)
            matched = NODE_FORCED.run(conn, admission.node_values()).rowcount
            admission.result = Admitted(node_id, unguarded=not matched)
        return
    guard = NODE_GUARD_WAITING if guards.wait else NODE_GUARD
    try:
        if _charge_nodes(conn, guard, [admission]):
            return
        if guard.run(conn, admission.node_values(), shared=1).rowcount == 1:
            admission.on_shared_storage = True
            return
    except DBAPIError as error:
        if error_number(error) in {LOCK_WAIT_TIMEOUT, STATEMENT_TIMEOUT}:
            raise Rollback(Busy(node_id)) from error
        raise
    if not (guards.admit_unsized and HOLD_UNSIZED.first(conn, node_id=node_id)):
        raise GuardRefused(Stage.NODE)
    admission.result = Admitted(node_id, unguarded=True)


def _credit_source(conn: Connection, instance_uuid: str, node_id: int, refunds: Credits) -> None:
    node = node_rows.lock(conn, node_id)
    held = charges.of_instance(conn, instance_uuid, "primary")
    if not held or held[0].node_id != node_id:
        raise ChargeConflict
    refunds.remove_from_node(conn, held[0], node)
    locked_memory.restore_limit(conn, node_id, held[0].holdings, refunds.totals)


def _stocks_for(conn: Connection, admissions: Sequence[Admission], *, defers: bool = False) -> LockedStocks:
    """Read what step 3 takes from. The nodes are locked."""
    needs = [(admission.growth.node_id, need) for admission in admissions for need in admission.growth.needs]
    held = [holding for admission in admissions for holding in admission.held]
    return LockedStocks(conn, needs, held, defers=defers)


def _write_creates(batch: Batch, admitted: Sequence[Admission], claims_to_lock: Collection[str] = ()) -> None:
    """Send charges, rows and the cluster's guard in one round trip. Then charge the claims, one create at a time.

    That charges the claims after the cluster. To keep the lock order, several creates must lock their claims first.
    """
    claimed = [admission for admission in admitted if admission.claim is not None]
    unclaimed = [admission for admission in admitted if admission.claim is None]
    for admission in admitted:
        CHARGE.into(batch, admission.charge_values(), role="primary", payer=admission.claim, holder=None)
    required = plan_rows.into(batch, *(admission.plan for admission in admitted))
    for claim in sorted(claims_to_lock):
        LOCK_CLAIM.into(batch, uuid=claim)
    if unclaimed:
        total = sum((admission.growth.added for admission in unclaimed), Amounts())
        unchecked = min(admission.growth.unchecked_up_to for admission in unclaimed)
        unclaimed[0].cluster_statement.into(batch, total.as_dict(), unchecked=unchecked)
    results = batch.send()
    plan_rows.check(required, results)
    if unclaimed and results[-1].matched != 1:
        raise GuardRefused(Stage.CLUSTER)
    for admission in claimed:
        admission.charge_payer(batch.connection)


def _change_charge(conn: Connection, admission: Admission, refunds: Credits) -> None:
    """Steps 5 to 7 for an instance that has a charge. Its payer stays, and pays only the increase."""
    growth = admission.growth
    match growth:
        case RedirectCharge():
            if MOVE_CHARGE.run(conn, admission.charge_values(), source=growth.from_node_id).rowcount != 1:
                raise ChargeConflict
            admission.claim = admission.before.payer if admission.before else None
        case ReserveCharge():
            move = admission.plan.operation
            holder = move.uuid if move else None
            try:
                CHARGE.run(conn, admission.charge_values(), role="incoming", payer=None, holder=holder)
            except DBAPIError as error:
                if classify(error) is Trouble.DUPLICATE:
                    raise ChargeConflict from error
                raise
            admission.claim = moves.begin(conn, growth, admission.held).payer
        case _:
            assert isinstance(growth, ResizeCharge)
            before = resize_charge.rewrite(conn, growth, admission.holdings, refunds)
            admission.claim = before.payer
            admission.result = replace(admission.result, payer=before.payer)
    changes_exclusive = admission.exclusive != admission.exclusive_before
    if changes_exclusive:
        charges.SET_EXCLUSIVE.run(conn, admission.exclusive.as_dict(), instance_uuid=growth.instance_uuid)
    plan_rows.write(Batch(conn), admission.plan)
    if isinstance(growth, ResizeCharge) and growth.sets_resources:
        instances.set_options(conn, growth.instance_uuid, options_of(admission.holdings))
    if growth.paid != Amounts() or changes_exclusive:
        admission.charge_payer(conn)
    refunds.to_payer(admission.claim, growth.shrunk)


def _check_lowered_total(conn: Connection, admitted: Sequence[Admission]) -> None:
    """Locked memory has lowered the cluster's total, also under a claim. That must not eat into what claims reserve."""
    headroom_mb = cluster.unclaimed(cluster.require(LOCK_CLUSTER.first(conn))).left["memory_mb"]
    returning_mb = sum(admission.lost.memory_mb - admission.lost_for_good.memory_mb for admission in admitted)
    if headroom_mb is not None and headroom_mb + returning_mb < 0:
        lost = sum((admission.lost_for_good for admission in admitted), Amounts())
        paid = sum((admission.growth.paid for admission in admitted if admission.claim is None), Amounts())
        raise GuardRefused(Stage.CLUSTER, requested=paid + lost)

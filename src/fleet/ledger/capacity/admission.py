"""Admission: `grow` is the only function that increases the use of a node.

Each guard is the WHERE clause of the UPDATE that takes the capacity. If it matches no row, the transaction is rolled
back. The steps follow the lock order, which every writer in the ledger keeps:

    1. nodes, by id       guard: every dimension, demand, state, scheduling, sample age; then the placement rules,
                          the instance's own and those of its neighbours
    2. storages, by name  guard: the shared disk counter
    3. GPUs               guard: free units, or a pool's count
    4. idempotency key; then the namespace, for a unique name; then the addresses that the request names
    5. charges, instances, operations
    6. claims, by uuid    guard: only under hard enforcement
    7. the cluster        guard: unclaimed capacity, failure reserve; last, because all transactions compete for it

A create takes one round trip for step 1, one for steps 5 and 7, and the COMMIT. Rules and GPUs add some. A batch of
creates takes the same, and one more for each create with GPUs.
"""

from collections.abc import Sequence
from dataclasses import replace

from sqlalchemy import Connection
from sqlalchemy.exc import DBAPIError

from fleet.ledger import plan_rows
from fleet.ledger.capacity import (
    charges,
    failure_reserve,
    gpus,
    locked_rules,
    moves,
    resize_charge,
    storages,
    survival_proof,
)
from fleet.ledger.capacity.one_admission import Admission
from fleet.ledger.capacity.release import Credits
from fleet.ledger.capacity.vicinity import Vicinity
from fleet.ledger.db.driver_errors import LOCK_WAIT_TIMEOUT, STATEMENT_TIMEOUT, Trouble, classify, error_number
from fleet.ledger.db.statements import NO_WAIT, Batch, Insert, Sql
from fleet.ledger.nodes import node_rows, returning
from fleet.ledger.plan import (
    AddCharge,
    ChargeConflict,
    GuardRefused,
    Outdated,
    Plan,
    RedirectCharge,
    ReserveCharge,
    ResizeCharge,
    Rollback,
)
from fleet.ledger.records import addresses, events, idempotency, instance_names, watches
from fleet.model.admission import Admitted, Busy, Stage
from fleet.model.lifecycle import Origin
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
                         gpus, gpus_counted, gpu_kind, gpu_profile, sleepy, placed_at, settled_at, operation_uuid)
    VALUES (:instance_uuid, :role, :node_id, :namespace, :payer, :cpus, :memory_mb, :disk_gb, :instances,
            :gpus, :gpus_counted, :gpu_kind, :gpu_profile, :sleepy, {now},
            CASE WHEN :settled = 1 THEN {now} + :settles_in_us END, :holder)
""")
# The size must match: the source was credited with what the charge holds, the destination charged with the plan's.
MOVE_CHARGE = Sql("""
    UPDATE charges SET node_id = :node_id, placed_at = {now}, settled_at = CASE WHEN :settled = 1 THEN {now} END,
        gpus = :gpus, gpus_counted = :gpus_counted,
        grown_cpus = 0, grown_memory_mb = 0, grown_disk_gb = 0, grown_at = NULL
    WHERE instance_uuid = :instance_uuid AND role = 'primary' AND node_id = :source
        AND (:settled = 1 OR (settled_at IS NULL AND gpus = :gpus))
        AND cpus = :cpus AND memory_mb = :memory_mb AND disk_gb = :disk_gb
        AND gpu_kind = :gpu_kind AND gpu_profile = :gpu_profile AND sleepy = :sleepy
""")


def can_share(plan: Plan) -> bool:
    """Whether a plan may share its transaction: a guarded new charge, and new rows only."""
    charge = plan.charge
    guards = plan.guards
    if plan.instance is not None and (plan.instance.request.unique_name or plan.instance.request.fixed_addresses):
        return False
    return isinstance(charge, AddCharge) and guards is not None and not (charge.gpu_uuids or plan.changes)


def grow(conn: Connection, plans: Sequence[Plan]) -> dict[int, Admitted]:
    """Write one growth of any kind, or several creates that `can_share`. Return the admitted plans by their index.

    Of several plans, one that fails steps 1 to 3 is left out. Every other refusal raises `GuardRefused`,
    `ChargeConflict` or `Rollback`, and the caller must roll back.
    """
    admissions = [Admission(plan) for plan in plans]
    first = admissions[0]
    together = len(plans) > 1
    refunds = Credits(conn, first.growth.instance_uuid)
    if together:
        assert all(map(can_share, plans))
        admitted = _take_node_resources_together(conn, admissions)
    else:
        _take_node_resources(conn, first, refunds)
        admitted = admissions
        if first.plan.key is not None:
            idempotency.keep(conn, *first.plan.key)
        new = first.plan.instance
        if new is not None and new.request.unique_name:
            instance_names.reserve(conn, new.namespace, new.request.name)
        if new is not None and new.request.fixed_addresses and new.origin is Origin.CREATED:
            addresses.reserve(conn, new.uuid, addresses.named_by(new.request))
    if isinstance(first.growth, AddCharge):
        _write_creates(conn, admitted, together=together)
    else:
        _change_charge(conn, first, refunds)
    refunds.finish()
    all_guards = (admission.guards for admission in admitted if admission.guards)
    guards = next((guards for guards in all_guards if guards.keep_reserve), None)
    if guards and not first.result.unguarded:
        growths = {admission.growth: admission.claim for admission in admitted}
        failure_reserve.check(conn, growths, guards.sample_age_max_seconds, shared_disk=bool(first.values["shared"]))
        if guards.proof:
            # The proof may have found room for a guest beside the tags of a plan that is left out.
            left_out = (admission for admission in admissions if admission not in admitted)
            if guards.proof.is_tight and any(admission.growth.arrival for admission in left_out):
                raise Rollback(Outdated("batch"))
            survival_proof.check(conn, guards.proof, len(admitted))
    if first.result.unguarded and first.guards is not None:
        payload = {"node": node_rows.name_of(conn, first.growth.node_id)}
        events.record(conn, "instance", first.growth.instance_uuid, UNGUARDED, payload, "warning")
    return {index: admission.result for index, admission in enumerate(admissions) if admission in admitted}


def _charge_nodes(conn: Connection, statement: Sql, admissions: Sequence[Admission]) -> list[Admission]:
    """Run a node statement for each admission, and return those that match.

    The same round trip reads the payers, and whether the tags have watchers.
    """
    # The sort is stable: of two plans for one node, the earlier one gets the capacity.
    by_node = sorted(admissions, key=lambda admission: admission.growth.node_id)
    namespaces = {admission.growth.namespace for admission in admissions if isinstance(admission.growth, AddCharge)}
    batch = Batch(conn)
    for admission in by_node:
        statement.into(batch, admission.values)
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


def _take_node_resources_together(conn: Connection, admissions: Sequence[Admission]) -> list[Admission]:
    """Steps 1 and 3 for several plans. Each sees the earlier ones that have passed. Return those that pass."""
    charged = _charge_nodes(conn, NODE_GUARD_WAITING, admissions)
    changes = {}
    if any(admission.has_rules_to_check for admission in charged):
        for admission in charged:
            changes[admission] = locked_rules.change_of(conn, admission.plan, may_be_watched=admission.may_be_watched)
    vicinity = Vicinity(conn, list(changes.values()), group_nodes_max=BATCH_GROUP_NODES_MAX)
    stock = gpus.Stock(conn, {admission.growth.node_id for admission in charged if admission.growth.gpus.count})
    passed = []
    refunds = Batch(conn)
    for admission in charged:
        growth = admission.growth
        change = changes.get(admission)
        breaks_rule = change is not None and admission.check_rules(vicinity, change) is not None
        if breaks_rule or (growth.gpus.count and not admission.take_gpus(stock)):
            NODE_FORCED.into(refunds, admission.values, **(Amounts() - growth.added).as_dict(), demand=-growth.demand)
            continue
        passed.append(admission)
        if change is not None:
            vicinity.add(change)
    refunds.send()
    return passed


def _take_node_resources(conn: Connection, admission: Admission, refunds: Credits) -> None:
    """Steps 1 to 3 for a single plan."""
    growth = admission.growth
    guards = admission.guards
    source = growth.from_node_id if isinstance(growth, RedirectCharge) else growth.node_id
    for node_id in sorted({source, growth.node_id}):
        if node_id == growth.node_id:
            _charge_one_node(conn, admission)
            continue
        node = node_rows.lock(conn, source)
        held = charges.of_instance(conn, growth.instance_uuid, "primary")
        if not held or held[0].node_id != source:
            raise ChargeConflict
        refunds.remove_from_node(conn, held[0], node)
    if admission.has_rules_to_check:
        change = locked_rules.change_of(conn, admission.plan, may_be_watched=admission.may_be_watched)
        if refusal := admission.check_rules(Vicinity(conn, [change]), change):
            raise Rollback(refusal)

    # A guarded growth on a node with local disks changes no storage and no total.
    if guards is None or admission.values["shared"] or refunds.totals.storages:
        node = node_rows.lock(conn, growth.node_id)
        refunds.totals.add_use(node, growth.added)
        storages.lock(conn, refunds.totals.storages)
        if guards is not None and node and node["storage"] and storages.check(conn, node, growth).exceeded:
            raise GuardRefused(Stage.NODE)

    needs_gpus = growth.gpus.count and not isinstance(growth, ResizeCharge)
    if needs_gpus and not admission.take_gpus(gpus.Stock(conn, [growth.node_id])):
        if guards is not None:
            raise GuardRefused(Stage.GPU)
        admission.values["gpus"] = 0  # the domain exists, but its GPUs are unknown
        message = "gpus of an instance are not known where its domain is"
        payload = {"node_id": growth.node_id, "gpus": growth.gpus.count}
        events.record(conn, "instance", growth.instance_uuid, message, payload, "error")


def _charge_one_node(conn: Connection, admission: Admission) -> None:
    guards = admission.guards
    values = admission.values
    node_id = admission.growth.node_id
    if guards is None:
        if not _charge_nodes(conn, NODE_FORCED, [admission]):
            # The first sample may have created the capacity row before we got this lock.
            HOLD_NODE.first(conn, node_id=node_id)
            admission.result = Admitted(node_id, unguarded=NODE_FORCED.run(conn, values).rowcount == 0)
        return
    guard = NODE_GUARD_WAITING if guards.wait else NODE_GUARD
    try:
        if _charge_nodes(conn, guard, [admission]):
            return
        if guard.run(conn, values, shared=1).rowcount == 1:
            values["shared"] = 1
            return
    except DBAPIError as error:
        if error_number(error) in {LOCK_WAIT_TIMEOUT, STATEMENT_TIMEOUT}:
            raise Rollback(Busy(node_id)) from error
        raise
    if not (guards.admit_unsized and HOLD_UNSIZED.first(conn, node_id=node_id)):
        raise GuardRefused(Stage.NODE)
    admission.result = Admitted(node_id, unguarded=True)


def _write_creates(conn: Connection, admitted: Sequence[Admission], *, together: bool) -> None:
    """Send charges, rows and the cluster's guard in one round trip. Then charge the claims, one create at a time."""
    claimed = [admission for admission in admitted if admission.claim is not None]
    unclaimed = [admission for admission in admitted if admission.claim is None]
    batch = Batch(conn)
    for admission in admitted:
        if together and admission.plan.key is not None:
            idempotency.INSERT.into(batch, idempotency.row_of(*admission.plan.key))
    for admission in admitted:
        CHARGE.into(batch, admission.values, role="primary", payer=admission.claim, holder=None)
    required = plan_rows.into(batch, *(admission.plan for admission in admitted))
    if together:  # the claims are charged after the cluster, but must be locked before it
        for claim in sorted({admission.claim for admission in claimed if admission.claim}):
            LOCK_CLAIM.into(batch, uuid=claim)
    if unclaimed:
        total = sum((admission.growth.added for admission in unclaimed), Amounts())
        unclaimed[0].cluster_statement.into(batch, total.as_dict(), unchecked=AddCharge.unchecked_up_to)
    try:
        results = batch.send()
    except DBAPIError as error:
        is_repeat = classify(error) is Trouble.DUPLICATE and not together
        if is_repeat and charges.of_instance(conn, admitted[0].growth.instance_uuid):
            raise ChargeConflict from error
        raise
    plan_rows.check(required, results)
    if unclaimed and results[-1].matched != 1:
        raise GuardRefused(Stage.CLUSTER)
    for admission in claimed:
        admission.charge_payer(conn)


def _change_charge(conn: Connection, admission: Admission, refunds: Credits) -> None:
    """Steps 5 to 7 for an instance that has a charge. Its payer stays, and pays only the increase."""
    growth = admission.growth
    shrunk = Amounts()
    match growth:
        case RedirectCharge():
            if MOVE_CHARGE.run(conn, admission.values, source=growth.from_node_id).rowcount != 1:
                raise ChargeConflict
        case ReserveCharge():
            move = admission.plan.operation
            try:
                CHARGE.run(conn, admission.values, role="incoming", payer=None, holder=move.uuid if move else None)
            except DBAPIError as error:
                if classify(error) is Trouble.DUPLICATE:
                    raise ChargeConflict from error
                raise
            admission.claim = moves.begin(conn, growth).payer
        case _:
            assert isinstance(growth, ResizeCharge)
            before = resize_charge.rewrite(conn, growth, refunds)
            admission.claim = before.payer
            shrunk = (before.amounts - growth.amounts).floored()
            admission.result = replace(admission.result, payer=before.payer)
    plan_rows.write(Batch(conn), admission.plan)
    if growth.paid != Amounts():
        admission.charge_payer(conn)
    refunds.to_payer(admission.claim, shrunk)

"""A small fleet in a ledger: nodes with exact limits, requests, and the rows that go with a charge.

With `PLAIN` a node's limits are the figures it publishes: every ratio is 1 and nothing is reserved.
"""

from __future__ import annotations

import itertools
import uuid
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from decimal import Decimal
from typing import Any

import pytest
from sqlalchemy import Connection

from fleet.ledger import plan_rows
from fleet.ledger.apply import apply
from fleet.ledger.capacity import charges, release
from fleet.ledger.capacity.cluster import now_us as cluster_now
from fleet.ledger.checks.verify import verify
from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql
from fleet.ledger.nodes import node_registry, samples
from fleet.ledger.plan import AbortMove, Outdated, Plan, ReleaseCharges, SettleMove, Written
from fleet.ledger.records import instances
from fleet.ledger.records.access import namespaces
from fleet.ledger.records.history.decisions import DecisionRow
from fleet.ledger.records.instances import InstanceChange, NewInstance
from fleet.ledger.records.operations import NewOperation, OperationChange
from fleet.model.access.actor import FLEET
from fleet.model.capacity.admission import AdmissionOutcome, Admitted
from fleet.model.capacity.resources import DIMENSIONS, Amounts
from fleet.model.config.cluster_config import ClusterConfig
from fleet.model.hardware.gpu_report import ReportedUnit
from fleet.model.lifecycle import InstanceState, OperationState
from fleet.model.nodes.sample import SampleIn
from fleet.model.operations.operation import LeasedOperation
from fleet.model.request import InstanceRequest
from fleet.services.operations.deletion.delete import DELETABLE
from tests.servers import wait_until
from tests.support.ledger.charge_requests import NodeAsk

PLAIN = ClusterConfig(
    cpu_overcommit_ratio=Decimal(1),
    ram_overcommit_ratio=Decimal(1),
    disk_overcommit_ratio=Decimal(1),
    node_ram_reservation_gb=Decimal(0),
    node_cpu_reservation_threads=0,
    node_disk_reservation_gb=Decimal(0),
)
NAMESPACE = "tenant"
PLENTY = 1_000_000

NODE_ROW = Sql("SELECT * FROM scheduler_node_capacity WHERE node_id = :node_id")
CLUSTER_ROW = Sql("SELECT * FROM cluster_capacity WHERE id = 1")
CLAIM_ROW = Sql("SELECT * FROM namespace_claims WHERE uuid = :uuid")
CHARGES = Sql("SELECT instance_uuid, node_id, payer FROM charges ORDER BY id")
INSERT_CLAIM = Sql("""
    INSERT INTO namespace_claims (uuid, namespace, limit_cpus, limit_memory_mb, limit_disk_gb,
        used_cpus, used_memory_mb, used_disk_gb, coverage_state, folded, expires_at, created_at, updated_at)
    VALUES (:uuid, :namespace, :limit_cpus, :limit_memory_mb, :limit_disk_gb,
        :used_cpus, :used_memory_mb, :used_disk_gb, 'active', 0, {now} + :seconds * 1000000, {now}, {now})
""")
PROMISE = Sql("""
    UPDATE cluster_capacity SET claimed_cpus = claimed_cpus + :limit_cpus,
        claimed_memory_mb = claimed_memory_mb + :limit_memory_mb, claimed_disk_gb = claimed_disk_gb + :limit_disk_gb,
        overage_cpus = overage_cpus + :over_cpus, overage_memory_mb = overage_memory_mb + :over_memory_mb,
        overage_disk_gb = overage_disk_gb + :over_disk_gb
    WHERE id = 1
""")
_names = itertools.count(1)


def figures(*, cpus: int, memory_mb: int = PLENTY, disk_gb: int = PLENTY, **more: Any) -> dict[str, Any]:
    """The metrics of a node that offers exactly this under `PLAIN`."""
    sample = {
        "is_hypervisor": True,
        "cpu_schedulable": cpus,
        "cpu_load_1": 0.0,
        "cpu_total_instance_vcpus": 0,
        "memory_total_instance_actual": 0,
        "memory_max": memory_mb,
        "memory_available": memory_mb,
        "memory_reserved_mb": 0,
        "disk_total_gb": disk_gb,
        "disk_free_gb": disk_gb,
        "disk_reservation_gb": 0,
    }
    return {name: value for name, value in {**sample, **more}.items() if value is not None}


def publish(
    db: Database,
    name: str,
    *,
    age: float | str = 0,
    config: ClusterConfig = PLAIN,
    failed: Mapping[str, str] | None = None,
    healthy: bool | None = None,
    gpus: Sequence[ReportedUnit] | None = None,
    mig_instances: Sequence[ReportedUnit] | None = None,
    strict_gpus: bool = False,
    **metrics: Any,
) -> None:
    sample = SampleIn(
        name,
        figures(**metrics),
        age_seconds=Decimal(str(age)),
        failed=failed or {},
        healthy=healthy,
        gpus=gpus,
        mig_instances=mig_instances,
        strict_gpus=strict_gpus,
    )
    samples.publish(db, [sample], config)


def register(db: Database, name: str = "", **declared: Any) -> int:
    name = name or f"node-{next(_names)}"
    return node_registry.register(db, node_registry.NodeIn(name=name, declared=declared), by=FLEET)[0].node_id


def node(
    db: Database, name: str = "", *, max_instances: int | None = None, config: ClusterConfig = PLAIN, **metrics: Any
) -> int:
    """A registered node with one fresh sample; returns its id."""
    name = name or f"node-{next(_names)}"
    namespaces.ensure(db, NAMESPACE)
    node_id = register(db, name, max_instances=max_instances)
    publish(db, name, config=config, **metrics)
    return node_id


def ask(node_id: int, *, cpus: int = 1, memory_mb: int = 1, disk_gb: int = 0, **more: Any) -> NodeAsk:
    """A request for one new instance; the demand clause is off unless `target_load` is set.

    Samples are valid for an hour, so slow tests do not fail on sample age.
    """
    defaults: dict[str, Any] = {
        "instance_uuid": str(uuid.uuid4()),
        "namespace": NAMESPACE,
        "demand": Decimal(0),
        "target_load": Decimal(0),
        "sample_age_max_seconds": 3600,
    }
    return NodeAsk(node_id=node_id, amounts=Amounts(cpus, memory_mb, disk_gb, 1), **{**defaults, **more})


# Built once: filling in the defaults calls `ast.parse`, which is not thread-safe in Python 3.11.7.
_REQUEST = InstanceRequest.model_construct(name="instance", cpus=1, memory_mb=1, disk_gb=1)


def new(wanted: NodeAsk) -> NewInstance:
    """The instance's row, as a create writes it with its charge."""
    sizes = wanted.amounts
    request = _REQUEST.model_copy(update={"cpus": sizes.cpus, "memory_mb": sizes.memory_mb, "disk_gb": sizes.disk_gb})
    return NewInstance(wanted.instance_uuid, wanted.namespace, request, by=FLEET)


def new_instance(conn: Connection, wanted: NodeAsk) -> None:
    instances.insert(conn, new(wanted), wanted.node_id, None)


def moved_instance(conn: Connection, wanted: NodeAsk) -> None:
    """What a redirect changes of the instance's row."""
    instances.change(conn, moved(wanted))


def moved(wanted: NodeAsk) -> InstanceChange:
    return InstanceChange(uuid=wanted.instance_uuid, node_id=wanted.node_id)


def plan_of(wanted: NodeAsk) -> Plan:
    """What the product writes: a create's new rows go with the charge, a redirect changes a row that exists."""
    if wanted.source is None:
        return Plan(charge=wanted.placed(), guards=wanted.guards, instance=new(wanted))
    return Plan(charge=wanted.placed(), guards=wanted.guards, changes=(moved(wanted),))


@contextmanager
def interrupted(do: Callable[[], object]) -> Iterator[None]:
    """Run an action once the next plan has written its rows: nodes and charges are locked, a move's payer is not."""
    todo, check = [do], plan_rows.check

    def checked(*given: Any) -> None:
        check(*given)
        if todo:
            todo.pop()()

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(plan_rows, "check", checked)
        yield
    assert not todo, "no plan was written"


def applied(db: Database, plan: Plan) -> Any:
    (outcome,) = apply(db, [plan])
    return outcome


def admit(db: Database, wanted: NodeAsk) -> AdmissionOutcome:
    """Admit as the product does."""
    outcome: AdmissionOutcome | Outdated = applied(db, plan_of(wanted))
    if outcome == Outdated("namespace"):
        namespaces.ensure(db, wanted.namespace)
        return admit(db, wanted)
    assert isinstance(outcome, AdmissionOutcome), outcome
    return outcome


def grow(db: Database, wanted: NodeAsk, *, per_vcpu: Decimal = Decimal(0)) -> AdmissionOutcome:
    """Resize the charge of `wanted.instance_uuid` to `wanted.amounts` in place."""
    resized = InstanceChange(uuid=wanted.instance_uuid, size=wanted.amounts, optional=True)
    plan = Plan(charge=wanted.resized(per_vcpu), guards=wanted.guards, changes=(resized,))
    outcome: AdmissionOutcome = applied(db, plan)
    return outcome


def begin(db: Database, wanted: NodeAsk) -> AdmissionOutcome:
    """Reserve the destination of a move."""
    outcome: AdmissionOutcome = applied(db, Plan(charge=wanted.moved(), guards=wanted.guards))
    return outcome


def arrive(db: Database, instance: str, wanted: NodeAsk | None = None, *, size: bool = False) -> bool:
    """End a move: the instance runs on its destination. False: there was no move."""
    change = InstanceChange(
        uuid=instance,
        node_id=None if wanted is None else wanted.node_id,
        size=wanted.amounts if size and wanted is not None else None,
    )
    outcome = applied(db, Plan(charge=SettleMove(instance), changes=(change,)))
    assert outcome in {Written(), Outdated("move")}
    return outcome == Written()


def abort(db: Database, instance: str, reason: str) -> bool:
    """End a move: the instance stays. False: there was no move."""
    outcome = applied(db, Plan(charge=AbortMove(instance, reason)))
    assert outcome in {Written(), Outdated("move")}
    return outcome == Written()


def admitted(db: Database, wanted: NodeAsk) -> str:
    """Admit, or fail the test; returns the instance's uuid."""
    outcome = admit(db, wanted)
    assert isinstance(outcome, Admitted), outcome
    return wanted.instance_uuid


def delete(db: Database, instance: str) -> release.Released | release.NothingToRelease:
    outcome: release.Released | release.NothingToRelease = applied(db, deletion(instance))
    return outcome


def deletion(instance: str) -> Plan:
    """The deletion of an instance in any state."""
    gone = InstanceChange(uuid=instance, states={InstanceState.DELETING}, to_state=InstanceState.DELETED, optional=True)
    deleting = InstanceChange(uuid=instance, states=DELETABLE, to_state=InstanceState.DELETING, optional=True)
    return Plan(charge=ReleaseCharges(instance, {}, by=FLEET), changes=(deleting, gone))


def settle(db: Database, instance: str) -> bool:
    """Settle a charge, and return whether it was a draft."""

    def work(conn: Connection) -> bool:
        before = [charge for charge in charges.of_instance(conn, instance) if charge.role == "primary"]
        charges.settle(conn, instance)
        return any(charge.settled_at_us is None for charge in before)

    return db.unit(work)


def planned(db: Database, *operation: Any, **more: Any) -> None:
    """An operation that waits for a worker."""
    assert applied(db, Plan(operation=NewOperation(*operation, by=FLEET, **more))) == Written()


def ended(db: Database, leased: LeasedOperation, state: OperationState = OperationState.DONE, **how: Any) -> bool:
    """An attempt ends. False: its lease was lost."""
    return bool(applied(db, Plan(changes=(OperationChange(leased=leased, state=state, **how),))) == Written())


def tick(db: Database) -> None:
    """Let the database's clock move on: SQLite's counts milliseconds, and equal times count as newer."""
    now = cluster_now(db)
    wait_until(lambda: cluster_now(db) > now, seconds=5, what="the database's clock moves")


def claim(
    db: Database,
    *,
    limit: tuple[int, int, int],
    used: tuple[int, int, int] = (0, 0, 0),
    seconds: int = 3600,
    namespace: str = NAMESPACE,
) -> str:
    """Insert an active claim and add its limits to the cluster row, as a grant does."""
    namespaces.ensure(db, namespace)
    claim_uuid = str(uuid.uuid4())
    names = ("cpus", "memory_mb", "disk_gb")
    binds: dict[str, Any] = {f"limit_{name}": value for name, value in zip(names, limit, strict=True)}
    binds |= {f"used_{name}": value for name, value in zip(names, used, strict=True)}
    over = {f"over_{name}": max(0, binds[f"used_{name}"] - binds[f"limit_{name}"]) for name in names}

    def write(conn: Connection) -> None:
        INSERT_CLAIM.run(conn, binds, uuid=claim_uuid, namespace=namespace, seconds=seconds)
        PROMISE.run(conn, {**binds, **over})

    db.unit(write)
    return claim_uuid


def execute(db: Database, statement: str, **binds: Any) -> int:
    """Write directly, bypassing the ledger's functions, to simulate corruption."""
    return int(db.unit(lambda conn: Sql(statement).run(conn, binds).rowcount))


def give_name(db: Database, uuid: str, name: str) -> None:
    """Make a namesake, as an earlier release or a rebuild of the ledger can leave one."""
    execute(db, "UPDATE instances SET name = :name WHERE uuid = :uuid", uuid=uuid, name=name)


def rows(db: Database, statement: str, **binds: Any) -> list[dict[str, Any]]:
    with db.read() as conn:
        return [dict(row) for row in Sql(statement).run(conn, binds).mappings()]


def row(db: Database, node_id: int) -> dict[str, Any]:
    """The node's ledger row; fails where there is none."""
    with db.read() as conn:
        return dict(NODE_ROW.run(conn, node_id=node_id).mappings().one())


def used(db: Database, node_id: int) -> tuple[int, ...]:
    """What is used on the node: cpus, memory_mb, disk_gb, instances."""
    found = row(db, node_id)
    return tuple(found[f"used_{name}"] for name in DIMENSIONS)


def cluster(db: Database) -> dict[str, Any]:
    with db.read() as conn:
        return dict(CLUSTER_ROW.run(conn).mappings().one())


def unclaimed(db: Database) -> tuple[int, int, int]:
    """What is used outside claims: cpus, memory_mb, disk_gb."""
    found = cluster(db)
    return found["unclaimed_used_cpus"], found["unclaimed_used_memory_mb"], found["unclaimed_used_disk_gb"]


def claim_row(db: Database, claim_uuid: str) -> dict[str, Any]:
    with db.read() as conn:
        return dict(CLAIM_ROW.run(conn, uuid=claim_uuid).mappings().one())


def charged_to(db: Database) -> dict[str, int]:
    """Which node each instance's charge is on."""
    with db.read() as conn:
        return {row.instance_uuid: int(row.node_id) for row in CHARGES.run(conn)}


def events_of(db: Database, message: str) -> list[dict[str, Any]]:
    return rows(
        db, "SELECT object_type, object_id, level, payload FROM events WHERE message = :m ORDER BY id", m=message
    )


def assert_exact(db: Database, *, over_limit: Iterable[str] = ()) -> None:
    """Check that counters match the charges and that only the named nodes exceed their limits."""
    found = verify(db)
    assert list(found.differences) == []
    assert {item.node for item in found.over_limit} == set(over_limit)


def refused_decision(decision_id: str) -> DecisionRow:
    """A stored refusal decision with empty content."""
    return DecisionRow(
        id=decision_id,
        instance_uuid=None,
        namespace=NAMESPACE,
        reason="create",
        outcome="refused",
        code="out_of_capacity",
        node_id=None,
        seed=1,
        base_id=None,
        changes=b"",
        record=b"{}",
        request={},
        walk=[],
        summary="no room",
        version="1",
    )


def instance_counts(db: Database) -> dict[str, int]:
    return {row["state"]: row["n"] for row in rows(db, "SELECT state, COUNT(*) AS n FROM instances GROUP BY state")}

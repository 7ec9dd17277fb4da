"""GPUs from request to domain: the decision, the walk, and the worker."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path
from typing import Any

import pytest

from fleet.agent.engine.dispatch import carry_out
from fleet.hypervisor.simulated.driver import SimulatedHypervisor, simulated_hypervisor
from fleet.ledger.db.database import Database
from fleet.ledger.nodes import view_rows as rows
from fleet.ledger.records import instances, operations
from fleet.model.access.actor import FLEET
from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.domains.driver_errors import Fault, HypervisorError
from fleet.model.errors import InvalidRequest
from fleet.model.hardware.gpu_report import ReportedUnit
from fleet.model.operations.operation import WorkResult
from fleet.model.request import InstanceRequest
from fleet.services.base.context import Context
from fleet.services.explaining import decisions
from fleet.services.explaining.decisions import replay
from fleet.services.explaining.explain import explain
from fleet.services.operations.creation.create import Created, create_instance
from fleet.services.scheduling.place import Refusal
from tests.support.ledger import fleet_setup, gpu_setup
from tests.support.ledger.gpu_setup import card, slice_of
from tests.support.rigs.attempts import worker_of
from tests.support.services.placement_setup import context


def node(db: Database, ctx: Context, name: str, gpus: Sequence[ReportedUnit] | None = None, **declared: Any) -> int:
    node_id = fleet_setup.register(db, name, backend="simulated", **declared)
    publish(db, ctx, name, gpus)
    return node_id


def publish(db: Database, ctx: Context, name: str, gpus: Sequence[ReportedUnit] | None, **more: Any) -> None:
    config = ctx.configuration()
    fleet_setup.publish(db, name, config=config, gpus=gpus, cpus=64, cpu_max_per_instance=64, **more)


def create(ctx: Context, gpus: int = 1, **asked: Any) -> Created | Refusal:
    request = InstanceRequest.model_validate({"cpus": 1, "memory_mb": 64, "gpus": gpus, **asked})
    return create_instance(ctx, fleet_setup.NAMESPACE, request, by=FLEET)


def created(ctx: Context, gpus: int = 1, **asked: Any) -> Created:
    outcome = create(ctx, gpus, **asked)
    assert isinstance(outcome, Created), outcome
    return outcome


# --- decisions ---------------------------------------------------------------------------------------------------


def test_only_gpu_decisions_read_current_gpu_bindings(db: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    ctx = context(db)
    first, second = (node(db, ctx, name, [card(f"GPU-{name}")]) for name in "ab")
    asked: list[int] = []
    read = rows.gpus_changed

    def noted(db: Database, since: int) -> rows.StockChanges:
        asked.append(since)
        return read(db, since)

    monkeypatch.setattr(rows, "gpus_changed", noted)
    created(ctx, 0)
    assert asked == []

    # Another process takes each node's GPU in turn; this must not cause a refused attempt here.
    assert fleet_setup.admitted(db, gpu_setup.ask(first))
    made = created(ctx)
    assert made.node == "b"
    assert gpu_setup.bound(db, second) == {"GPU-b": made.uuid}
    refused = create(ctx)
    assert isinstance(refused, Refusal)
    assert (refused.code, refused.stage, refused.counts["gpu"]) == ("out_of_capacity", "gpu", {"too_few_gpus": 2})
    assert asked


def test_next_gpu_decision_sees_published_or_declared_change(db: Database) -> None:
    ctx = context(db)
    node(db, ctx, "a", [])
    refusal = create(ctx)
    assert isinstance(refusal, Refusal)
    assert refusal.code == "no_gpu_nodes"

    publish(db, ctx, "a", [card("GPU-a"), card("GPU-b")])
    whole = created(ctx, gpu_kind="a100")
    assert gpu_setup.bound(db) == {"GPU-a": whole.uuid}
    (parent,) = [card("GPU-a", mig_mode=True)]
    publish(db, ctx, "a", [parent], mig_instances=[slice_of(parent, "MIG-a", kind="a100")])
    assert created(ctx, gpu_profile="1g.10gb").node == "a"
    assert isinstance(create(ctx), Refusal)
    fleet_setup.assert_exact(db)


def test_stored_gpu_decision_replays(db: Database) -> None:
    ctx = context(db)
    for name in "abc":
        node(db, ctx, name, [card(f"GPU-{name}")])
    for _ in range(3):
        made = created(ctx)
        assert replay(ctx.database, decisions.get(ctx, made.decision_id, None)).ranked[0] == made.node


def test_explain_shows_currently_free_gpus(db: Database) -> None:
    ctx = context(db)
    node_id = node(db, ctx, "a", [card("GPU-a")])
    request = InstanceRequest(cpus=1, memory_mb=64, gpus=1)
    assert explain(ctx, fleet_setup.NAMESPACE, request).decision.ranked == ("a",)
    fleet_setup.admitted(db, gpu_setup.ask(node_id))
    assert explain(ctx, fleet_setup.NAMESPACE, request).decision.ranked == ()


def test_gpu_guard_refusal_counts_as_capacity_and_walk_continues(db: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    """The cluster view is stale: other requests took the cards between the decision and the guard."""
    ctx = context(db)
    nodes = {name: node(db, ctx, name, [card(f"GPU-{name}")]) for name in "ab"}
    create(ctx, 0)
    monkeypatch.setattr(rows, "gpus_changed", lambda _db, _since: rows.StockChanges({}, 0))
    monkeypatch.setattr(rows, "declared_since", lambda *_arguments: [])
    first = created(ctx).node
    assert created(ctx).node != first

    refused = create(ctx)
    assert isinstance(refused, Refusal)
    assert (refused.code, refused.stage) == ("out_of_capacity", "capacity_guard")
    assert (refused.extra["failing_stage"], refused.extra["dimensions"]) == ("gpu", {"gpus": 2})
    assert len(gpu_setup.bound(db)) == len(nodes)


# --- worker ------------------------------------------------------------------------------------------------------


class GpuNodes:
    """The hypervisors of simulated nodes, in a folder."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder

    def __call__(self, name: str) -> SimulatedHypervisor:
        return simulated_hypervisor(self.folder, name)


def work(db: Database, ctx: Context, site: GpuNodes, operation: str) -> WorkResult:
    return carry_out(worker_of(ctx, site), operation)


def test_domain_gets_exactly_units_that_were_bound(db: Database, tmp_path: Path) -> None:
    ctx, site = context(db), GpuNodes(tmp_path)
    node(db, ctx, "a", [card("GPU-1"), card("GPU-2"), card("GPU-3")])
    others = created(ctx)
    made = created(ctx, 2)

    assert work(db, ctx, site, made.operation_id) is WorkResult.DONE
    (domain,) = site("a").domains()
    view = instances.get(db, made.uuid)
    assert view is not None
    assert domain.gpu_uuids == view.gpu_uuids == ("GPU-2", "GPU-3")
    assert work(db, ctx, site, others.operation_id) is WorkResult.DONE
    assert {one.uuid: one.gpu_uuids for one in site("a").domains()}[others.uuid] == ("GPU-1",)


@pytest.mark.parametrize("elsewhere", [True, False])
def test_gpu_lost_before_domain_creation_redirects_create(db: Database, tmp_path: Path, *, elsewhere: bool) -> None:
    ctx, site = context(db), GpuNodes(tmp_path)
    node(db, ctx, "a", [card("GPU-a")])
    made = created(ctx)
    publish(db, ctx, "a", [])
    if elsewhere:
        node(db, ctx, "b", [card("GPU-b")])

    outcome = work(db, ctx, site, made.operation_id)

    operation = operations.get(db, made.operation_id)
    assert operation is not None
    if elsewhere:
        assert (outcome, operation.node) == (WorkResult.REDIRECTED, "b")
        assert gpu_setup.bound(db) == {"GPU-b": made.uuid}
        assert work(db, ctx, site, made.operation_id) is WorkResult.DONE
        assert [domain.gpu_uuids for domain in site("b").domains()] == [("GPU-b",)]
    else:
        assert operation.node == "a"
        assert gpu_setup.bound(db) == {"GPU-a": made.uuid}
    fleet_setup.assert_exact(db)


def test_domain_with_other_gpus_is_not_adopted(tmp_path: Path) -> None:
    driver = GpuNodes(tmp_path)("a")
    spec = DomainSpec(uuid="i", name="n", cpus=1, memory_mb=1, disk_gb=1, gpus=1, gpu_uuids=("GPU-1",))
    driver.create(spec)
    driver.create(spec)

    with pytest.raises(HypervisorError, match="GPU-1") as caught:
        driver.create(DomainSpec(**{**asdict(spec), "gpu_uuids": ("GPU-2",)}))
    assert caught.value.fault is Fault.DOMAIN_DIFFERS


def test_sleepy_memory_includes_overhead(db: Database) -> None:
    ctx = context(db, instance_overhead_mb="32")
    node_id = node(db, ctx, "a")
    created(ctx, 0, sleep_after_idle_seconds=60)
    created(ctx, 0)
    assert fleet_setup.row(db, node_id)["sleepy_memory_mb"] == 64 + 32
    (record,) = rows.some(db, [node_id])
    assert record.capacity is not None
    assert record.capacity.sleepy_memory_mb == 96
    fleet_setup.assert_exact(db)


def test_kind_that_has_no_slices_is_refused_before_any_decision(db: Database) -> None:
    with pytest.raises((InvalidRequest, ValueError), match="gpu_profile"):
        create(context(db), 1, gpu_kind="l40s", gpu_profile="1g.10gb")

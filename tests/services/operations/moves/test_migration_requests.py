"""Which migrations are admitted, and what the ledger holds meanwhile, through the real operation on simulated nodes."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from fleet.hypervisor.contract import MigrationSpec
from fleet.ledger.apply import apply
from fleet.ledger.checks.reconcile import reconcile
from fleet.ledger.nodes import node_registry
from fleet.ledger.plan import Plan
from fleet.ledger.records import operations
from fleet.ledger.records.control_plane import cluster_config, leases
from fleet.ledger.records.instances import InstanceChange
from fleet.model.access.actor import FLEET
from fleet.model.domains.driver_errors import Fault, HypervisorError
from fleet.model.errors import Conflict
from fleet.model.operations.operation import WorkResult
from fleet.model.operations.progress import ProgressReport
from fleet.model.request import InstanceRequest
from fleet.services.explaining.shape_capacity import capacity
from fleet.services.operations.creation.create import create_instance
from fleet.services.operations.moves.migration_requests import Migrating, migrate_instance
from fleet.services.scheduling.place import Refusal
from tests.support.ledger import fleet_setup
from tests.support.rigs.operation_steps import assert_stays, begin, carry_on, clean, running
from tests.support.rigs.rig import METRICS, WAIT_SECONDS_MAX, Rig, assert_made_once
from tests.support.services.operation_requests import cancel_operation
from tests.support.services.reschedule_setup import assert_replays
from tests.support.services.rule_setup import apart

pytestmark = pytest.mark.system


@pytest.fixture
def rig(tmp_path: Path, mariadb_ledger_url: str, redis_url: str) -> Iterator[Rig]:
    made = Rig(tmp_path, mariadb_ledger_url, redis_url, node_count=3)
    yield made
    made.close()


def used(rig: Rig, dimension: str) -> list[int]:
    assert rig.differences() == []
    return [getattr(node.row.used, dimension) for node in node_registry.listing(rig.db, 10) if node.row]


def refused(rig: Rig, uuid: str, node: str | None = None) -> Refusal:
    """Return the refusal of a migration, which must change nothing."""
    rig.context.views.peek()  # reads what the test has just declared
    before = rig.instance(uuid), used(rig, "memory_mb"), operations.listing(rig.db, 100)
    refusal = migrate_instance(rig.context, rig.instance(uuid), node, by=FLEET)
    assert isinstance(refusal, Refusal), refusal
    assert (rig.instance(uuid), used(rig, "memory_mb"), operations.listing(rig.db, 100)) == before
    return refusal


def test_reconciler_keeps_migrating_instances_charged_on_both_nodes(rig: Rig) -> None:
    fleet_setup.publish(rig.db, "n2", **{**METRICS, "cpus": 32, "memory_max": 40960, "memory_reserved_mb": 0})
    size = {"memory_mb": 8192 - rig.context.configuration().instance_overhead_mb}
    running(rig, "n2", **size)
    *four, fifth = [running(rig, node, **size) for node in ("n1", "n1", "n1", "n1", "n3")]
    moving = [begin(rig, uuid, "n2") for uuid in four]
    for operation in (*moving[1:], moving[3]):  # advance them to different steps
        assert rig.carry_out(operation) is WorkResult.REDIRECTED
    lease = leases.acquire(rig.db, "reconciler", "test", 600)
    assert lease is not None

    assert reconcile(rig.db, lease, rig.context.configuration()).corrections == ()

    assert used(rig, "memory_mb") == [32768, 40960, 8192]
    assert refused(rig, fifth, "n2").code == "out_of_capacity"
    assert [carry_on(rig, operation) for operation in moving] == [WorkResult.DONE] * 4
    assert used(rig, "memory_mb") == [0, 40960, 8192]


def test_migration_failing_at_90_percent_leaves_all_on_source(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(spec: MigrationSpec) -> None:
        spec.progress(ProgressReport("copying", 90))
        raise HypervisorError(Fault.REFUSED, "the link broke")

    uuid = running(rig, "n1", **apart("db"))
    before = used(rig, "memory_mb")
    monkeypatch.setattr(rig.driver("n1"), "migrate", fail)

    assert carry_on(rig, begin(rig, uuid, "n2")) is WorkResult.FAILED

    assert_stays(rig, uuid, "n1")
    assert used(rig, "memory_mb") == before
    recorded = fleet_setup.rows(rig.db, "SELECT message FROM events WHERE payload LIKE :why", why="%the link broke%")
    assert recorded == [{"message": "instance move aborted"}]
    assert {rig.instance(running(rig, **apart("db"))).node for _ in range(2)} == {"n2", "n3"}


def test_only_one_of_two_anti_affine_instances_migrates_to_free_node(rig: Rig) -> None:
    pair = [running(rig, **apart("db")) for _ in range(2)]
    together = threading.Barrier(2, timeout=WAIT_SECONDS_MAX)

    def migrate(uuid: str) -> Migrating | Refusal:
        instance = rig.instance(uuid)
        together.wait()
        return migrate_instance(rig.context, instance, by=FLEET)

    with ThreadPoolExecutor(2) as pool:
        [winner] = [answer for answer in pool.map(migrate, pair) if isinstance(answer, Migrating)]

    [loser] = set(pair) - {winner.uuid}
    assert refused(rig, loser).code == "affinity_unsatisfied"
    assert carry_on(rig, winner.operation_id) is WorkResult.DONE
    assert rig.instance(winner.uuid).node != rig.instance(loser).node


def test_named_node_overrides_labels_and_rules(rig: Rig) -> None:
    node_registry.update(rig.db, "n1", {"labels": {"tier": "gold"}}, by=FLEET)
    uuid = running(rig, placement={"labels": {"tier": "gold"}}, **apart("db"))
    running(rig, "n2", **apart("db"))
    assert "labels" in refused(rig, uuid).counts

    assert carry_on(rig, begin(rig, uuid, "n2")) is WorkResult.DONE

    assert_stays(rig, uuid, "n2")


@pytest.mark.parametrize("named", [True, False])
@pytest.mark.parametrize("reason", ["other_arch", "machine_type", "cpu_model"])
def test_incompatible_node_is_refused(rig: Rig, reason: str, named: bool) -> None:
    uuid = running(rig)
    apply(rig.db, [Plan(changes=(InstanceChange(uuid=uuid, guest={"machine": "pc-q35-9.1"}),))])
    cluster_config.store(rig.db, "CPU_MODEL", "EPYC", by=FLEET)
    rig.context.configuration.forget()
    for node in rig.described:
        offer = {
            "machines": ["pc-q35-7.2" if reason == "machine_type" else "pc-q35-9.1"],
            "cpu_models": ["Skylake" if reason == "cpu_model" else "EPYC"],
        }
        node_registry.report_worker(rig.db, node.name, {"networks": ["lan"], "landing": {"uri": node.name}, **offer})
    others = [node.name for node in rig.described if node.name != rig.instance(uuid).node]
    for name in others:
        node_registry.update(rig.db, name, {"arch": "arm64" if reason == "other_arch" else "amd64"}, by=FLEET)

    refusal = refused(rig, uuid, others[0] if named else None)

    assert any(reason in reasons for reasons in refusal.counts.values()), refusal


def test_node_without_certificates_refuses_with_reason_of_its_worker(rig: Rig) -> None:
    leaving, arriving = running(rig, "n1"), running(rig, "n2")
    node_registry.report_worker(rig.db, "n1", {"landing": None, "no_migration": "cacert.pem is missing"})

    for uuid, node in ((leaving, "n2"), (arriving, "n1")):
        with pytest.raises(Conflict, match=r"from or to node n1: cacert\.pem is missing"):
            begin(rig, uuid, node)
        assert_made_once(rig, uuid)


def test_finished_operations_cannot_be_cancelled(rig: Rig) -> None:
    created = rig.create()
    assert rig.carry_out(created.operation_id) is WorkResult.DONE
    operation = begin(rig, created.uuid)
    assert carry_on(rig, operation) is WorkResult.DONE
    before = operations.listing(rig.db, 10)

    with pytest.raises(Conflict, match="has not ended"):
        cancel_operation(rig.context, operation)
    with pytest.raises(Conflict, match="done"):
        cancel_operation(rig.db, created.operation_id)

    assert operations.listing(rig.db, 10) == before
    assert_made_once(rig, created.uuid)


def test_shared_storage_without_room_refuses_create_and_admits_migration(rig: Rig) -> None:
    rig.publish("n1", "n2", storage="nfs")
    shape = InstanceRequest.model_validate({"name": "big", "cpus": 1, "memory_mb": 512, "disk_gb": 600})
    assert capacity(rig.context, "system", shape).summary()["on_nodes"] == 2
    uuid, _ = running(rig, "n1", disk_gb=600), running(rig, "n3", disk_gb=600)
    rig.context.views.peek()

    refusal = create_instance(rig.context, "system", shape, by=FLEET)
    operation = begin(rig, uuid, "n2")

    assert isinstance(refusal, Refusal)
    assert sum(refusal.counts["sufficient_free_disk"].values()) == 3
    assert used(rig, "disk_gb") == [600, 600, 600]
    [decision] = fleet_setup.rows(rig.db, "SELECT id FROM decisions WHERE reason = 'migrate'")
    assert_replays(rig.context, decision["id"])
    assert carry_on(rig, operation) is WorkResult.DONE
    assert used(rig, "disk_gb") == [600, 600, 600]


def test_disk_is_not_copied_into_storage_before_its_old_copy_is_removed(rig: Rig) -> None:
    rig.publish("n1", "n2", storage="nfs")
    uuid = running(rig, "n1")
    assert carry_on(rig, begin(rig, uuid, "n3")) is WorkResult.DONE
    back = begin(rig, uuid, "n2")

    assert rig.carry_out(back) is WorkResult.WAITS
    clean(rig, uuid)
    rig.wait_for_pauses()

    assert carry_on(rig, back) is WorkResult.DONE

"""The kill matrix: an operation is held at a step, one part of the cluster is killed, and the operation goes on.

Afterwards each instance has one domain and one charge of its size, on the node of its record (or neither, after a
delete), the ledger verifies, and each operation and task is done or has failed with a reason.
"""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Final

from fleet.ledger.capacity.cluster import now_us
from fleet.ledger.db.statements import Sql
from fleet.model.domains.domain import DomainState
from fleet.model.nodes.node import Scheduling
from fleet.services.recovery import returned_instances
from tests.faults.broken_host import LeaveNetwork, LeaveStorage
from tests.faults.ceph_level import Block, LiftBlock
from tests.faults.cluster import DESTINATION, SOURCE, Cluster
from tests.faults.imported_guests import NewTpm, ResetVariables, TakeOver
from tests.faults.invariants import await_agreement
from tests.faults.revival import Revive
from tests.faults.scenarios import (
    AutoEvacuate,
    AutoReturn,
    CancelDrain,
    CancelFork,
    ChangeNetworks,
    Create,
    CreateFromSnapshot,
    CreateGroup,
    CreateGroupFromSnapshot,
    Delete,
    Drain,
    DrainRescue,
    EjectCdrom,
    Evacuate,
    EvacuateWithRestore,
    FinishMigration,
    Fork,
    HardReboot,
    Idle,
    IgnoredStop,
    InsertCdrom,
    MakeRoom,
    Migrate,
    MigrateWithCdrom,
    MoveDisk,
    Rebalance,
    Rescue,
    Resize,
    ResizeWithMove,
    Restart,
    Restore,
    RestoreFromChain,
    Return,
    ReturnToLostGuest,
    Scenario,
    Sleep,
    Snapshot,
    StopRescue,
    Update,
    Wait,
    Wake,
)
from tests.support.ledger import fleet_setup

DRIVERS: Final = ("simulated", "libvirt")
CEPH: Final = "ceph"  # in place of a driver: the cluster of `ceph_level.py`
COPYING: Final = "copying"
"""The only step without a fault point: libvirt copies the guest, slowed down by the test."""
CONTROL_VICTIMS: Final = ("api", "worker", "reconciler", "redis", "mariadb")
"""Killing these does not affect a guest, so the operation must succeed."""
HYPERVISOR_VICTIMS: Final = ("libvirtd", "qemu", "node")
OUTCOMES: Final = """
    SELECT kind, state, error AS reason FROM operations WHERE created_at >= :since AND kind <> 'clean'
    UNION ALL SELECT kind, state, reason FROM tasks WHERE created_at >= :since
"""
END_LEADERSHIP: Final = Sql("UPDATE leases SET expires_at = 0")


@dataclass(frozen=True)
class Step:
    """`node` has the operation at this point, or gets it next. QEMU runs on `guest`; empty: nowhere."""

    scenario: type[Scenario]
    point: str
    node: str = SOURCE
    guest: str = SOURCE
    also: str = ""  # victims besides the held process, separated by spaces

    @property
    def held(self) -> str:
        """The daemon that waits at this point."""
        prefix = self.point.partition("_")[0]
        return {"place": "api", COPYING: "worker"}.get(prefix, prefix)


STEPS: Final = (
    Step(Create, "api_before_decide", guest=""),
    Step(Create, "place_after_decide", guest=""),
    Step(Create, "api_after_node_guard_before_commit", guest=""),
    Step(Create, "api_after_commit_before_wake", guest=""),
    Step(Create, "worker_after_take", guest=""),
    Step(Create, "worker_after_lease", guest=""),
    Step(Create, "worker_after_preflight", guest=""),
    Step(Create, "worker_before_hypervisor_create", guest=""),
    Step(Create, "worker_after_hypervisor_create"),
    Step(Create, "worker_before_settle_commit"),
    Step(Create, "worker_after_settle"),
    Step(Migrate, "place_after_decide", DESTINATION),
    Step(Migrate, "api_after_migrate_commit_before_wake", DESTINATION),
    Step(Migrate, "worker_after_take", DESTINATION),
    Step(Migrate, "worker_before_hypervisor_receive", DESTINATION),
    Step(Migrate, "worker_after_hypervisor_receive", DESTINATION),
    Step(Migrate, "worker_before_hypervisor_migrate"),
    Step(Migrate, COPYING),
    Step(Migrate, "worker_after_hypervisor_migrate", guest=DESTINATION),
    Step(Migrate, "worker_before_settle_migrate_commit", DESTINATION, DESTINATION),
    Step(Migrate, "worker_after_settle_migrate", DESTINATION, DESTINATION),
    Step(Migrate, "worker_after_hypervisor_clean", guest=DESTINATION),
    Step(FinishMigration, "api_after_finish_commit", also="mariadb"),
    Step(FinishMigration, "worker_before_hypervisor_migrate", also="api"),
    Step(Delete, "api_before_delete_commit"),
    Step(Delete, "api_after_delete_commit_before_wake"),
    Step(Delete, "worker_after_take"),
    Step(Delete, "worker_after_lease"),
    Step(Delete, "worker_before_hypervisor_delete"),
    Step(Delete, "worker_after_hypervisor_delete", guest=""),
    Step(Delete, "worker_before_settle_delete_commit", guest=""),
    Step(Delete, "worker_after_settle_delete", guest=""),
    Step(Resize, "api_before_resize_commit", also="mariadb"),
    Step(Resize, "api_after_resize_commit_before_wake", also="redis"),
    Step(Resize, "worker_before_hypervisor_resize", also="libvirtd qemu"),
    Step(Resize, "worker_after_hypervisor_resize", also="libvirtd node"),
    Step(Resize, "worker_before_settle_resize_commit", also="mariadb"),
    Step(Resize, "worker_after_settle_resize"),
    Step(ResizeWithMove, "api_after_resize_commit_before_wake", DESTINATION),
    Step(ResizeWithMove, "worker_before_settle_migrate_commit", DESTINATION, also="mariadb"),
    Step(ResizeWithMove, "worker_after_settle_migrate", DESTINATION, also="redis"),
    Step(ResizeWithMove, "worker_before_hypervisor_resize", DESTINATION, also="node"),
    Step(MoveDisk, "api_before_disk_commit", also="mariadb"),
    Step(MoveDisk, "api_after_disk_commit_before_wake", also="redis"),
    Step(MoveDisk, "worker_before_hypervisor_move_disk"),
    Step(MoveDisk, "worker_after_disk_copied", also="api libvirtd"),
    Step(MoveDisk, "worker_after_switch_recorded", also="api libvirtd qemu"),
    Step(MoveDisk, "worker_after_hypervisor_move_disk", also="mariadb node"),
    Step(MoveDisk, "worker_after_disk_located"),
    Step(MoveDisk, "worker_before_settle_move_disk_commit", also="mariadb"),
    Step(Rescue, "api_before_disk_commit", also="mariadb"),
    Step(Rescue, "api_after_disk_commit_before_wake", also="redis"),
    Step(Rescue, "worker_before_hypervisor_rescue", also="libvirtd"),
    Step(Rescue, "worker_after_hypervisor_rescue", also="libvirtd node"),
    Step(Rescue, "worker_before_settle_rescue_commit", also="mariadb"),
    Step(StopRescue, "worker_after_hypervisor_stop", also="node"),
    Step(StopRescue, "worker_before_settle_stop_commit"),
    Step(DrainRescue, "worker_before_hypervisor_end_rescue", also="reconciler"),
    Step(DrainRescue, "worker_after_hypervisor_end_rescue", also="mariadb"),
    Step(InsertCdrom, "api_after_cdrom_commit_before_wake", also="redis"),
    Step(InsertCdrom, "worker_before_hypervisor_change_cdrom", also="libvirtd"),
    Step(InsertCdrom, "worker_after_hypervisor_change_cdrom", also="libvirtd"),
    Step(InsertCdrom, "worker_before_settle_change_disc_commit", also="mariadb"),
    Step(InsertCdrom, "worker_after_settle_change_disc"),
    Step(EjectCdrom, "worker_after_hypervisor_change_cdrom"),
    Step(MigrateWithCdrom, "worker_after_hypervisor_receive", DESTINATION),
    Step(Update, "api_before_update_commit", also="mariadb"),
    Step(Update, "api_after_update_commit_before_wake", also="redis"),
    Step(Update, "worker_after_take", also="libvirtd qemu node"),
    Step(ChangeNetworks, "api_before_update_commit", also="mariadb"),
    Step(ChangeNetworks, "api_after_update_commit_before_wake", also="redis"),
    Step(ChangeNetworks, "worker_after_take", also="libvirtd node"),
    Step(Fork, "api_after_commit_before_wake"),
    Step(Fork, "worker_before_hypervisor_copy_disk", also="libvirtd qemu"),
    Step(Fork, "worker_after_hypervisor_copy_disk", also="node"),
    Step(Fork, "worker_after_hypervisor_fork", also="node"),
    Step(Fork, "worker_before_settle_fork_commit", also="mariadb"),
    Step(Fork, "worker_after_settle_fork"),
    Step(CancelFork, "worker_after_fork_undone"),
    Step(Idle, "worker_after_sleep_commit_before_wake"),
    Step(Sleep, "worker_before_hypervisor_sleep", also="libvirtd qemu"),
    Step(Sleep, "worker_after_hypervisor_sleep", also="node"),
    Step(Sleep, "worker_before_settle_sleep_commit", also="mariadb"),
    Step(Sleep, "worker_after_settle_sleep"),
    Step(Wake, "worker_after_hypervisor_start"),
    Step(Wake, "worker_after_hypervisor_restore", also="libvirtd"),
    Step(IgnoredStop, "worker_after_shutdown_timeout", also="api libvirtd mariadb"),
    Step(HardReboot, "api_after_power_commit_before_wake", also="redis"),
    Step(HardReboot, "worker_before_hypervisor_reboot", also="libvirtd qemu"),
    Step(HardReboot, "worker_after_hypervisor_power_off", also="libvirtd node"),
    Step(HardReboot, "worker_after_hypervisor_reboot", also="node"),
    Step(HardReboot, "worker_before_settle_reboot_commit", also="mariadb"),
    Step(Restart, "worker_before_hypervisor_start", also="libvirtd node"),
    Step(Restart, "worker_after_hypervisor_start"),
    Step(Snapshot, "api_after_snapshot_commit_before_wake", also="redis"),
    Step(Snapshot, "worker_before_hypervisor_snapshot", also="libvirtd qemu"),
    Step(Snapshot, "worker_during_snapshot_copy", also="api mariadb libvirtd qemu"),
    Step(Snapshot, "worker_after_hypervisor_snapshot", also="api node"),
    Step(Snapshot, "worker_after_snapshot_upload", also="api mariadb"),
    Step(Snapshot, "worker_before_settle_snapshot_commit", also="mariadb"),
    Step(Snapshot, "worker_after_settle_snapshot"),
    Step(Restore, "api_after_restore_commit_before_wake", also="redis"),
    Step(Restore, "worker_before_hypervisor_replace_disk", also="api libvirtd"),
    Step(RestoreFromChain, "worker_during_snapshot_read", also="api mariadb"),
    Step(RestoreFromChain, "worker_after_restore_mark", also="libvirtd node"),
    Step(Restore, "worker_after_hypervisor_replace_disk", also="node"),
    Step(Restore, "worker_before_settle_restore_commit", also="mariadb"),
    Step(Restore, "worker_after_settle_restore"),
    Step(Revive, "worker_after_revive_mark", also="api"),
    Step(Revive, "worker_after_hypervisor_install_disk", also="node"),
    Step(Revive, "worker_before_hypervisor_revive", also="libvirtd"),
    Step(Revive, "worker_after_hypervisor_revive", also="node"),
    Step(Revive, "worker_before_settle_revive_commit", also="mariadb"),
    Step(TakeOver, "api_after_node_guard_before_commit", also="mariadb"),
    Step(TakeOver, "api_after_commit_before_wake", also="redis"),
    Step(TakeOver, "worker_after_hypervisor_create", also="node"),
    Step(ResetVariables, "worker_before_hypervisor_start", also="libvirtd"),
    Step(ResetVariables, "worker_after_hypervisor_prepare_boot", also="api node"),
    Step(ResetVariables, "worker_after_hypervisor_start"),
    Step(NewTpm, "worker_before_hypervisor_start", also="libvirtd"),
    Step(NewTpm, "worker_after_hypervisor_prepare_boot", also="api node"),
    Step(NewTpm, "worker_after_hypervisor_start"),
    Step(CreateFromSnapshot, "worker_after_hypervisor_install_disk", also="node"),
    Step(EvacuateWithRestore, "worker_after_hypervisor_install_disk", DESTINATION, also="node"),
    Step(CreateGroup, "place_after_decide", guest=""),
    Step(CreateGroup, "api_after_node_guard_before_commit", guest="", also="mariadb"),
    Step(CreateGroup, "api_after_commit_before_wake", guest="", also="redis"),
    Step(CreateGroupFromSnapshot, "api_after_commit_before_wake"),
    Step(Wait, "api_before_wait_commit"),
    Step(Wait, "api_after_wait_commit"),
    Step(Wait, "reconciler_before_pending_commit", also="mariadb"),
    Step(Wait, "reconciler_after_pending_commit_before_wake", also="redis"),
    Step(Drain, "api_after_task_commit"),
    Step(Drain, "reconciler_before_move_commit", also="mariadb"),
    Step(Drain, "reconciler_after_move_commit", also="redis"),
    Step(Drain, "worker_before_hypervisor_migrate", also="libvirtd"),
    Step(Drain, "reconciler_before_task_end"),
    Step(CancelDrain, "api_after_task_cancel_commit"),
    Step(Evacuate, "api_after_task_commit"),
    Step(Evacuate, "reconciler_before_fence_commit"),
    Step(Evacuate, "reconciler_after_fence_commit"),
    Step(Evacuate, "reconciler_before_move_commit", also="mariadb"),
    Step(Evacuate, "reconciler_after_move_commit"),
    Step(Evacuate, "worker_before_hypervisor_evacuate", DESTINATION, also="libvirtd"),
    Step(Evacuate, "worker_after_hypervisor_evacuate", DESTINATION, also="node early_return"),
    Step(Evacuate, "worker_before_settle_evacuate_commit", DESTINATION, also="mariadb"),
    Step(Evacuate, "worker_after_settle_evacuate", DESTINATION),
    Step(AutoEvacuate, "reconciler_after_fencing_recorded", also="mariadb api"),
    Step(AutoEvacuate, "reconciler_after_power_off", also="mariadb redis"),
    Step(AutoReturn, "reconciler_after_power_on"),
    Step(Block, "reconciler_after_fencing_recorded"),
    Step(Block, "reconciler_after_power_off", also="mariadb"),
    Step(Block, "reconciler_after_fence_commit"),
    Step(Block, "reconciler_after_blocklist_add", also="mariadb"),
    Step(Block, "reconciler_after_move_commit", also="redis"),
    Step(LiftBlock, "reconciler_after_blocklist_remove", also="mariadb"),
    Step(LeaveStorage, "reconciler_after_fence_commit"),
    Step(LeaveStorage, "worker_after_hypervisor_end_guests", also="redis"),
    Step(LeaveStorage, "reconciler_after_end_question", also="mariadb"),
    Step(LeaveStorage, "reconciler_after_move_commit"),
    Step(LeaveNetwork, "reconciler_after_move_commit"),
    Step(Return, "worker_after_hypervisor_clean"),
    Step(ReturnToLostGuest, "reconciler_before_resume_commit"),
    Step(Rebalance, "api_after_task_commit"),
    Step(Rebalance, "reconciler_before_move_commit"),
    Step(Rebalance, "reconciler_after_move_commit"),
    Step(MakeRoom, "api_after_wait_commit"),
    Step(MakeRoom, "reconciler_after_move_commit"),
    Step(MakeRoom, "reconciler_before_pending_commit"),
)
POINTS: Final = frozenset(step.point for step in STEPS)


@dataclass(frozen=True)
class Case:
    """The victim `node` is the step's whole node. `early_return` kills nothing, but brings the fenced node back."""

    step: Step
    victim: str

    def __str__(self) -> str:
        return f"{self.step.scenario.__name__}-{self.step.point}-{self.victim}"


def cases(driver: str) -> Iterator[Case]:
    """Yield each step with its victims. A simulated node consists of its worker."""
    for step in STEPS:
        if issubclass(step.scenario, Block) != (driver == CEPH):
            continue
        if driver == "libvirt" and step.scenario.storage:
            continue
        if driver != "libvirt" and step.scenario.needs_qemu:
            continue
        for victim in _victims(step):
            if driver == "libvirt" or (step.point != COPYING and victim not in HYPERVISOR_VICTIMS):
                yield Case(step, victim)


def _victims(step: Step) -> list[str]:
    """The other operations build on create, migrate and delete, so only these three meet every victim."""
    if step.scenario not in {Create, Migrate, Delete}:
        return [step.held, *step.also.split()]
    victims = [*CONTROL_VICTIMS, "libvirtd"]
    victims += ["destination" if (step.scenario, step.node) == (Migrate, SOURCE) else "node"]
    victims += ["qemu"] if step.guest else []
    return victims + (["destination_libvirtd", "destination_qemu"] if step.point == COPYING else [])


def run(cluster: Cluster, case: Case) -> None:
    """Run one case, and leave the cluster empty."""
    db, scenario = cluster.rig.db, case.step.scenario(cluster, case.step.point, case.victim)
    print("case", case)
    cluster.storage = scenario.storage
    cluster.publish()
    scenario.prepare()
    since, cluster.sweeps = now_us(db), case.victim != "reconciler"
    _interrupt(cluster, case, scenario)
    scenario.resume()
    await_agreement(cluster)
    cluster.sweeps = True

    failures = [row for row in fleet_setup.rows(db, OUTCOMES, since=since) if row["state"] != "done"]
    print("outcome", case, failures or "done")
    may_fail = scenario.may_fail and cluster.hosts and case.victim not in CONTROL_VICTIMS
    allowed = {"failed": may_fail or scenario.must_fail, "cancelled": scenario.cancels}
    assert all(allowed.get(row["state"]) and row["reason"] for row in failures), failures
    scenario.check(done=not failures)

    for row in fleet_setup.rows(db, "SELECT uuid FROM instances WHERE state <> 'deleted'"):
        cluster.request("DELETE", f"/instances/{row['uuid']}")
    await_agreement(cluster)
    assert fleet_setup.rows(db, "SELECT uuid FROM instances WHERE state <> 'deleted'") == []
    cluster.set_scheduling(SOURCE, Scheduling.ENABLED)


def _interrupt(cluster: Cluster, case: Case, scenario: Scenario) -> None:
    step = case.step
    # While the API is held after its commit, the reconciler's sweep must not let a worker run ahead.
    points = [step.point, "worker_after_take"] if step.held == "api" else [step.point]
    reached, *in_api = [cluster.hold(point) for point in points]
    scenario.begin()
    with ThreadPoolExecutor(1) as pool:
        if step.point == COPYING:
            with cluster.domain(SOURCE, scenario.uuid) as domain:
                domain.migrateSetMaxSpeed(1)  # MiB/s
                asked = pool.submit(scenario.request)
                cluster.wait(lambda: domain.jobStats().get("memory_processed", 0) > 0, "the copy begins")
        else:
            asked = pool.submit(scenario.request)
            if not in_api:
                asked.result()
            cluster.wait(lambda: reached() or (asked.done() and bool(asked.result())), f"a daemon reaches {step.point}")
        with _killed(cluster, case):
            for point in points:
                cluster.release(point)
        asked.result()


@contextmanager
def _killed(cluster: Cluster, case: Case) -> Iterator[None]:
    """Kill the victim before the block begins, so that the next step runs without it."""
    rig, step = cluster.rig, case.step
    match case.victim:
        case "redis":
            rig.client.flushall()
            yield
        case "mariadb":
            cluster.mariadb.kill()
            yield
            cluster.mariadb.start()
            rig.db.engine.dispose()
        case "reconciler":
            with cluster.down("reconciler"):
                yield
                rig.db.unit(lambda conn: END_LEADERSHIP.run(conn).rowcount)  # saves the wait for its lease
            cluster.wait(
                lambda: bool(fleet_setup.rows(rig.db, "SELECT 1 FROM leases WHERE expires_at > 0")), "a new leader"
            )
        case "api":
            with cluster.down("api"):
                yield
        case "early_return":
            cluster.revive(SOURCE)
            returned_instances.resume_returned(rig.context)  # the held step must not outrun the reconciler
            cluster.wait(lambda: bool(rig.driver(SOURCE).domains()), "the node answers")
            assert [domain.state for domain in rig.driver(SOURCE).domains()] == [DomainState.SHUT_OFF]
            yield
        case "node" | "destination":
            with cluster.down(step.node if case.victim == "node" else DESTINATION):
                yield
        case "worker" if not cluster.hosts:
            with cluster.down(step.node):
                yield
        case _:
            programs = {
                "worker": (step.node, "sf-worker"),
                "libvirtd": (step.node, "libvirtd"),
                "qemu": (step.guest, "qemu"),
                "destination_libvirtd": (DESTINATION, "libvirtd"),
                "destination_qemu": (DESTINATION, "qemu"),
            }
            cluster.kill(*programs[case.victim])
            yield

"""Whether the latest maintenance stalls, or has ended without finishing a node."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, Literal

from fleet.ledger.checks import maintenance_progress
from fleet.ledger.checks.troubles import FAILURE_SECONDS
from fleet.ledger.db.database import Database
from fleet.ledger.nodes import maintenance_nodes, node_registry
from fleet.model.tasks.maintenance import IN_MAINTENANCE, IN_WAVE, MaintenanceState, Member
from fleet.model.tasks.task import Task, TaskState
from fleet.services.tasks.steps import listed

STALL_SECONDS: Final = 1800  # more than patch.yml allows for a reboot
WORK_SECONDS: Final = 7200  # on a ready node; more than patch.yml allows for an upgrade and a reboot


@dataclass(frozen=True, slots=True)
class MaintenanceTrouble:
    cause: Literal["stalled", "no_node_finished"]
    since: int
    why: str


def find(db: Database) -> MaintenanceTrouble | None:
    task = maintenance_nodes.latest_task(db)
    if task is None:
        return None
    if task.finished_at is None or maintenance_nodes.listing(db, IN_WAVE):  # a ready node outlasts a cancel
        members = maintenance_nodes.listing(db)
        return _silent_node(db, task, members) or _stall(db, task, members)
    if task.state is TaskState.CANCELLED or task.read_at - task.finished_at > FAILURE_SECONDS * 1_000_000:
        return None
    members = maintenance_nodes.listing(db)
    if any(member.state is MaintenanceState.FINISHED for member in members):
        return None
    return MaintenanceTrouble("no_node_finished", task.finished_at, f"it finished no node; {_reasons(members)}")


def _silent_node(db: Database, task: Task, members: Sequence[Member]) -> MaintenanceTrouble | None:
    """The alerts for missing nodes leave out a node in maintenance."""
    names = [member.node for member in members if member.state in IN_MAINTENANCE]
    for node in node_registry.named(db, names) if names else ():
        if node.sample_at_us is not None and task.read_at - node.sample_at_us > STALL_SECONDS * 1_000_000:
            return MaintenanceTrouble("stalled", node.sample_at_us, f"{node.name} went down, and has not come back")
    return None


def _stall(db: Database, task: Task, members: Sequence[Member]) -> MaintenanceTrouble | None:
    wave = [member for member in members if member.state in IN_WAVE]
    is_operators_turn = {member.state for member in wave} == {MaintenanceState.READY}
    limit_seconds = WORK_SECONDS if is_operators_turn else STALL_SECONDS
    progress_at_us = maintenance_progress.last_at_us(db, task, members)
    if maintenance_progress.idle_seconds(task, progress_at_us) <= limit_seconds:
        return None
    if is_operators_turn:
        why = f"it waits for `fleet maintenance done` for {listed([member.node for member in wave])}"
    else:
        why = _reasons(wave) if wave else task.reason or "no wave has begun"
    return MaintenanceTrouble("stalled", progress_at_us, why)


def _reasons(members: Sequence[Member]) -> str:
    return listed([f"{member.node} ({member.why or member.state})" for member in members])

"""Whether work that has ended without an error has also reached its goal. If not, `--wait` exits 1.

An operation can be done while its instance is not as the user wants it: the request has joined another operation, or
needed none by the last known state, or later work has undone it. A task is done when it has nothing left to try.
"""

from collections.abc import Mapping
from enum import Enum
from typing import Any

from typer import Exit

from fleet.cli.outcome import REFUSED, CliRefusal
from fleet.cli.printing.output import print_error
from fleet.cli.session import CliContext
from fleet.model.lifecycle import SLEEPING, InstanceState


class Goal(Enum):
    """The states that count. A guest may fall asleep while the command waits for other guests."""

    CREATED = (InstanceState.RUNNING, SLEEPING, InstanceState.STOPPED)
    RUNNING = (InstanceState.RUNNING, SLEEPING)
    STOPPED = (InstanceState.STOPPED,)
    DELETED = (InstanceState.DELETED,)


def require_state(instance: Mapping[str, Any], goal: Goal) -> None:
    problem = _missed_state(instance, goal)
    if problem is not None:
        raise _missed(instance, problem)


def require_node(instance: Mapping[str, Any], node: str) -> None:
    if instance["node"] != node:
        raise _missed(instance, f"is on {instance['node']}, not on {node}")


def require_new_size(instance: Mapping[str, Any]) -> None:
    if instance["pending_resize"]:
        raise _missed(instance, "was rebooted, but its resize is still pending")


def _missed_state(instance: Mapping[str, Any], goal: Goal) -> str | None:
    state = instance["state"]
    error = instance.get("error")
    has_crashed = goal is Goal.CREATED and state == InstanceState.STOPPED and error
    if state not in goal.value or has_crashed:
        return f"is in state {state}: {error}" if error else f"is in state {state}"
    if goal is Goal.RUNNING and instance.get("node_missing"):
        return "may not be running: its node has stopped reporting"
    if goal is Goal.RUNNING and instance.get("panicked"):
        return "has panicked"
    return None


def _missed(instance: Mapping[str, Any], problem: str) -> CliRefusal:
    document = {"code": "failed", "detail": f"instance {instance['name']} {problem}"}
    return CliRefusal(document, hints=[f"fleet instance events {instance['uuid']}"])


def require_complete(cli: CliContext, task: Mapping[str, Any]) -> None:
    """Call this after the task has been printed. A preview has no goal."""
    problem = _left_undone(cli, task) if task["state"] == "done" else None
    if problem is not None:
        print_error(problem)
        raise Exit(REFUSED)


def _left_undone(cli: CliContext, task: Mapping[str, Any]) -> str | None:
    if task["kind"] == "maintenance":
        return _unfinished_nodes(cli, task)
    if task["kind"] == "evacuate":
        left = [move["name"] for move in task["moves"] if move.get("action") == "lost" or move.get("stays")]
        return f"these instances were not brought back: {', '.join(left)}" if left else None
    if task["kind"] == "rebalance" and not task.get("broken_host"):  # that one skips only moves that are needless
        return _unbalanced(task)
    return None


def _unbalanced(task: Mapping[str, Any]) -> str | None:
    # A later plan replaces the moves that were dropped before they began.
    counting = [move for move in task["moves"] if move["operation_id"] or move.get("plan", 1) == task.get("plans", 1)]
    unmoved = [move["name"] for move in counting if move["state"] != "done"]
    if unmoved:
        return f"these instances did not move: {', '.join(unmoved)}; `fleet rebalance` shows what remains"
    if task.get("unrelieved"):
        return f"these nodes stay under pressure: {', '.join(entry['node'] for entry in task['unrelieved'])}"
    if task.get("broken_after"):
        return "no allowed move repairs every constraint; `fleet rules check` lists the broken ones"
    return None


def _unfinished_nodes(cli: CliContext, task: Mapping[str, Any]) -> str | None:
    latest = cli.api.maintenance.get()
    if latest.id != task["id"]:
        return "a later maintenance has replaced the states of its nodes, so fleet cannot tell whether all finished"
    unfinished = [node.node for node in latest.nodes if node.state != "finished"]
    return f"these nodes did not finish: {', '.join(unfinished)}" if unfinished else None

"""Output for instances that wait for capacity."""

from collections.abc import Mapping, Sequence
from typing import Any

from fleet.cli.operations.progress import StatusLine
from fleet.cli.outcome import CliRefusal
from fleet.cli.printing.output import Output, note
from fleet.cli.session import CliContext


def follow_pending(cli: CliContext, created: dict[str, Any], seconds: int | None) -> dict[str, Any]:
    """Update the answer to a create, after waiting at most `seconds` for a node. Raise `WaitError` without one."""
    from fleet.client import Instance
    from fleet.client.waiting import create_operation, for_node

    uuid = created["uuid"]
    hint = f"it keeps waiting for capacity; to cancel: fleet instance delete {uuid}"
    if seconds is None:
        if cli.output.is_human:
            note(hint)
        return created | {"waiting": cli.api.get(f"/instances/{uuid}")["waiting"]}

    def show(instance: Instance) -> None:
        if instance.waiting:
            status.show(f"waiting for capacity: {instance.waiting.reason}")

    try:
        with StatusLine(cli.output) as status:
            placed = for_node(cli.api, uuid, seconds, show)
    except KeyboardInterrupt:
        note(hint)
        raise
    return created | {"decision_id": placed.decision_id, "operation_id": create_operation(cli.api, uuid)}


def follow_room(cli: CliContext, task_id: str, *, wait: bool, must_succeed: bool) -> None:
    """Show the task that makes room for a pending instance."""
    from fleet.cli.commands.task import follow

    if cli.output.is_human:
        note(f"other instances move first: fleet task show {task_id}")
    if not wait:
        return
    task = follow(cli, cli.api.get(f"/tasks/{task_id}"))
    if must_succeed and task["state"] != "done":
        raise CliRefusal({"code": "failed", "detail": f"no room was made: {task['reason']}"})


def print_waits(output: Output, instances: Sequence[Mapping[str, Any]]) -> None:
    rows = [{"name": one["name"], **one["waiting"]} for one in reversed(instances) if one.get("waiting")]
    if rows and output.is_human:
        output.text("\nWaiting for capacity, oldest first:")
        output.listing(rows, ("name", "deadline_at", "reason"))

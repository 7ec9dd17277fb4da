"""Output for instances that wait for capacity."""

import time
from collections.abc import Mapping, Sequence
from typing import Any, Final

from fleet.cli.commands.task import follow
from fleet.cli.outcome import CliRefusal
from fleet.cli.output import Output, note
from fleet.cli.progress import StatusLine
from fleet.cli.session import CliContext
from fleet.model.timestamps import format_duration

POLL_SECONDS: Final = 0.5


def follow_pending(cli: CliContext, created: dict[str, Any], seconds: int | None) -> dict[str, Any]:
    """Update the answer to a create, after waiting at most `seconds` for a node. Raise `CliRefusal` without one."""
    uuid = created["uuid"]
    start = time.monotonic()
    hint = f"it keeps waiting for capacity; to cancel: fleet instance delete {uuid}"
    if seconds is None:
        if cli.output.is_human:
            note(hint)
        return created | {"waiting": cli.get(f"/instances/{uuid}")["waiting"]}
    try:
        with StatusLine(cli.output) as status:
            while (instance := cli.get(f"/instances/{uuid}"))["state"] == "pending":
                if time.monotonic() - start > seconds:
                    detail = f"instance {instance['name']} has no node after {format_duration(seconds)}"
                    raise CliRefusal({"code": "timeout", "detail": detail}, hints=[hint])
                status.show(f"waiting for capacity: {instance['waiting']['reason']}")
                time.sleep(POLL_SECONDS)
    except KeyboardInterrupt:
        note(hint)
        raise
    if instance["node"] is None:
        detail = f"create of instance {instance['name']} failed: {instance['error'] or 'it was deleted'}"
        raise CliRefusal({"code": "failed", "detail": detail})
    creates = (one["uuid"] for one in cli.pages("/operations", instance=uuid) if one["kind"] == "create")
    return created | {"decision_id": instance["decision_id"], "operation_id": next(creates, None)}


def follow_room(cli: CliContext, task_id: str, *, wait: bool, must_succeed: bool) -> None:
    """Show the task that makes room for a pending instance."""
    if cli.output.is_human:
        note(f"other instances move first: fleet task show {task_id}")
    if wait and (task := follow(cli, cli.get(f"/tasks/{task_id}")))["state"] != "done" and must_succeed:
        raise CliRefusal({"code": "failed", "detail": f"no room was made: {task['reason']}"})


def print_waits(output: Output, instances: Sequence[Mapping[str, Any]]) -> None:
    rows = [{"name": one["name"], **one["waiting"]} for one in reversed(instances) if one.get("waiting")]
    if rows and output.is_human:
        output.text("\nWaiting for capacity, oldest first:")
        output.listing(rows, ("name", "deadline_at", "reason"))

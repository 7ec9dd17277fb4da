"""`--wait`: following an operation on an instance until it ends."""

import time
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Annotated, Any, Final, Self

from typer import Option

from fleet.cli.durations import duration_option, wait_time
from fleet.cli.outcome import CliRefusal, Misused
from fleet.cli.output import note
from fleet.cli.progress import StatusLine
from fleet.cli.session import CliContext
from fleet.model.timestamps import format_duration

POLL_SECONDS: Final = 0.25
WAIT_SECONDS: Final = 300
DISK_WAIT_SECONDS: Final = 6 * 3600


@dataclass(frozen=True, slots=True, kw_only=True)
class WaitOptions:
    wait: Annotated[bool, Option("--wait", help="Wait until it is done, showing progress")] = False
    wait_seconds: Annotated[
        int | None, duration_option("The time limit of --wait; default: 5min, or 6h for a snapshot", wait_time)
    ] = None

    def __post_init__(self) -> None:
        if self.wait_seconds and not self.wait:
            raise Misused("--wait-seconds requires --wait")

    def for_a_disk(self) -> Self:
        """Return the options for an operation that transfers a snapshot."""
        return replace(self, wait_seconds=DISK_WAIT_SECONDS) if self.wait and not self.wait_seconds else self


def wait_for(cli: CliContext, name: str, accepted: Mapping[str, Any], waiting: WaitOptions) -> Any:
    """Return the instance once the accepted operation is done. Raise `CliRefusal` if it fails or times out."""
    uuid = accepted["operation_id"]
    seconds = waiting.wait_seconds or WAIT_SECONDS
    deadline = time.monotonic() + seconds
    try:
        with StatusLine(cli.output) as status:
            while uuid and (operation := cli.get(f"/operations/{uuid}"))["state"] != "done":
                state = operation["state"]
                subject = f"{operation['kind']} of instance {name}"
                if state in {"failed", "cancelled"}:
                    raise CliRefusal({"code": "failed", "detail": f"{subject} failed: {operation['error'] or state}"})
                if time.monotonic() > deadline:
                    detail = f"{subject} is not done after {format_duration(seconds)}; the operation continues"
                    raise CliRefusal({"code": "timeout", "detail": detail}, hints=[f"fleet operation show {uuid}"])
                subject += f" on {operation['node']}" if operation["node"] else ""
                if state != "pending":
                    status.show(f"{subject}: {operation['progress'] or 'in progress'}")
                elif operation["error"]:
                    status.show(f"{subject}: waiting for a retry after: {operation['error']}")
                else:
                    hint = f"the node may be busy or down: fleet operation show {uuid}"
                    status.show(f"{subject}: {operation['progress'] or 'waiting for its node'}", hint)
                time.sleep(POLL_SECONDS)
    except KeyboardInterrupt:
        note(f"no longer waiting; the operation continues: fleet operation show {uuid}")
        raise
    return cli.get(f"/instances/{accepted['uuid']}")

"""`fleet operation`."""

from typing import Annotated, Any, Final

from typer import Argument, Option

from fleet.cli.completion.completion import instance_option, node_option
from fleet.cli.instances.data_loss import Yes, confirm_deletes, must_ask
from fleet.cli.instances.name_notes import note_unknown_node
from fleet.cli.instances.names import name_as_typed, resolve_instance
from fleet.cli.parsing.durations import duration_option
from fleet.cli.parsing.flags import CommandGroup
from fleet.cli.printing.sorting import SortOptions
from fleet.cli.session import CliContext, uuid_segment
from fleet.model.base.short_ids import shortened
from fleet.model.base.timestamps import format_duration
from fleet.model.lifecycle import OperationKind, OperationState

app = CommandGroup()
COLUMNS: Final = ("uuid", "kind", "state", "instance_uuid", "node", "step", "attempts", "error", "created_at")
STATES: Final = list(OperationState)
BRIEF_COLUMNS: Final = ("id", "kind", "state", "instance", "node", "created_at", "by", "error")
Uuid = Annotated[str, Argument(help="The operation's uuid")]


@app.command("list")
def list_operations(
    cli: CliContext,
    order: SortOptions,
    state: Annotated[str | None, Option(help=f"One of {', '.join(STATES)}", autocompletion=lambda: STATES)] = None,
    instance: Annotated[str | None, instance_option("Only for this instance")] = None,
    node: Annotated[str | None, node_option("Only on this node")] = None,
    limit: Annotated[int | None, Option(min=1, help="The maximum number of rows")] = None,
) -> None:
    """List operations, newest first."""
    if instance is not None:
        instance = resolve_instance(cli, instance)
    read_limit = order.rows_to_read(limit)
    operations = cli.api.get_all("/operations", limit=read_limit, state=state, instance=instance, node=node)
    if cli.output.is_human:
        operations = [listed | {"kind": listed["requested_kind"]} for listed in operations]
    if cli.output.is_brief:
        operations = [_brief_row(cli, operation) for operation in operations]
    operations = order.ordered(cli.output, operations)[:limit]
    shows_throttle = cli.output.is_human and any(operation["throttle_percent"] for operation in operations)
    columns = list(BRIEF_COLUMNS if cli.output.is_brief else COLUMNS)
    if shows_throttle:
        columns.append("throttle_percent")
    cli.output.listing(operations, columns, title="operations")
    if not operations:
        note_unknown_node(cli, node)


def _brief_row(cli: CliContext, operation: dict[str, Any]) -> dict[str, Any]:
    name = operation["instance_name"]
    instance = name_as_typed(cli, operation["namespace"], name) if name else shortened(operation["instance_uuid"])
    return operation | {"id": shortened(operation["uuid"]), "instance": instance, "by": operation["requested_by"]}


@app.command()
def show(cli: CliContext, uuid: Uuid) -> None:
    """Show an operation."""
    cli.output.record(cli.api.get(f"/operations/{uuid_segment(uuid, 'operation')}"))


@app.command()
def retry(cli: CliContext, uuid: Uuid, yes: Yes = False) -> None:
    """Retry a failed operation, except a resize, a fork, a migration or an evacuation."""
    path = f"/operations/{uuid_segment(uuid, 'operation')}"
    if must_ask(yes=yes):
        operation = cli.api.get(path)
        if operation["kind"] == OperationKind.DELETE:
            confirm_deletes(cli, [cli.api.get(f"/instances/{operation['instance_uuid']}")], with_adopted_disks=True)
    cli.output.record(cli.api.request("POST", f"{path}/retry"))


@app.command()
def cancel(cli: CliContext, uuid: Uuid) -> None:
    """Cancel an operation, except a delete, a running start, or a migration whose guest has left."""
    operation = cli.api.request("POST", f"/operations/{uuid_segment(uuid, 'operation')}/cancel")
    cli.output.record(operation)
    if operation["state"] != "cancelled":
        moves = operation["kind"] == "migrate"
        caveat = "The guest still moves if its copy finishes first" if moves else "It may finish before its node reacts"
        cli.output.text(f"{caveat}. See: fleet operation show {uuid}")


@app.command()
def finish(
    cli: CliContext,
    uuid: Uuid,
    max_pause: Annotated[int | None, duration_option("Pause only once the rest should take no longer")] = None,
) -> None:
    """Finish a migration at full speed. Once the disks are copied, the guest pauses until its memory has arrived."""
    operation = cli.api.operations.finish(uuid_segment(uuid, "operation"), max_pause_seconds=max_pause)
    cli.output.record(operation.raw)
    condition = f", once that should take at most {format_duration(max_pause)}" if max_pause else ""
    cli.output.text(
        "The migration now has no bandwidth limit. Local disks are copied first, without a pause. "
        f"Then the guest pauses until the rest of its memory has arrived{condition}."
    )
    cli.output.text(f"Follow it: fleet operation show {uuid}")

"""`fleet storage`."""

import math
import re
from collections.abc import Sequence
from typing import TYPE_CHECKING, Annotated, Final

from typer import Argument, Option

from fleet.cli.completion.completion import node_option
from fleet.cli.outcome import CliRefusal, Misused
from fleet.cli.parsing.flags import CommandGroup
from fleet.cli.printing.output import note, warn
from fleet.cli.printing.question import confirm_loss
from fleet.cli.printing.sorting import SortOptions
from fleet.cli.session import CliContext
from fleet.model.base.short_ids import abbreviates, is_short_id
from fleet.model.base.timestamps import format_duration
from fleet.model.input_errors import shown
from fleet.model.storage.leftovers import ID_PATTERN

if TYPE_CHECKING:  # completion loads this module
    from fleet.client import Leftover

app = CommandGroup()
HUMAN_COLUMNS: Final = ("id", "size", "origin", "age", "where", "instance", "disks")
COLUMNS: Final = ("id", "size_bytes", "origin", "age_seconds", "pool", "nodes", "instance_uuid", "path", "in_use")


@app.command()
def leftovers(
    cli: CliContext,
    order: SortOptions,
    node: Annotated[str | None, node_option("Only the pools of this node, local and shared")] = None,
) -> None:
    """List the disks that were set aside, and the files without an owner. Warns of each pool that cannot be read."""
    found = cli.api.leftovers.list(node=node)
    if cli.output.is_json:
        cli.output.json({**found.raw, "items": order.ordered(cli.output, found.raw["items"])})
    elif cli.output.is_human:
        title = "leftovers in the places that could be read" if found.unanswered else "leftovers"
        items = _ordered(cli, order, found.items)
        cli.output.listing([_row(leftover) for leftover in items], HUMAN_COLUMNS, title=title)
        if items:
            cli.output.text()
        for leftover in items:
            cli.output.lines([f"{leftover.id}  {leftover.path}"])  # a wrapped path could not be copied
            if leftover.in_use:
                cli.output.text(f"  in use: {leftover.in_use}")
    else:
        cli.output.listing(order.ordered(cli.output, found.raw["items"]), COLUMNS)
    if found.control_host and not cli.output.is_json:
        note(f"images and snapshots were searched only on control host {found.control_host}")
    for place, reason in found.unanswered.items():
        warn(f"{place} was not searched: {reason}")


@app.command()
def purge(
    cli: CliContext,
    leftover_id: Annotated[str, Argument(metavar="ID", help="From `fleet storage leftovers`")],
    yes: Annotated[bool, Option("--yes", help="Do not ask; required without a terminal")] = False,
) -> None:
    """Destroy a leftover. Refused if a domain or an open operation names it, or a node of its storage is silent."""
    leftover_id = _whole_id(cli, leftover_id, asks=not yes)
    if not yes:
        _confirm(cli.api.leftovers.get(leftover_id))
    purged = cli.api.leftovers.purge(leftover_id)
    if not cli.output.is_human:
        cli.output.record(purged.raw)
    elif purged.finished:
        cli.output.text(f"Purged {purged.path} ({_size(purged.size_bytes)}).")
    else:
        cli.output.text(f"The node is deleting {purged.path}. `fleet storage leftovers` lists it until that is done.")


def _whole_id(cli: CliContext, given: str, *, asks: bool) -> str:
    """The end of the id ties the purge to the files that were listed. For a short id, the question does that."""
    if re.fullmatch(ID_PATTERN, given):
        return given
    if is_short_id(given) and not asks:
        raise Misused("--yes needs the whole id, which changes with the files", "`fleet storage leftovers` shows it")
    listed = cli.api.leftovers.list().items if is_short_id(given) else []
    ids = [leftover.id for leftover in listed if abbreviates(given, leftover.id)]
    if len(ids) != 1:
        raise Misused(f"{shown(given)} is not the id of a leftover", "`fleet storage leftovers` shows them")
    return ids[0]


def _confirm(leftover: "Leftover") -> None:
    if leftover.in_use:
        raise CliRefusal({"code": "conflict", "detail": f"{leftover.path} cannot be purged: {leftover.in_use}"})
    facts = ", ".join(f"{name}: {value}" for name, value in _row(leftover).items() if value and name != "id")
    confirm_loss(f"this destroys {leftover.path} ({facts})", "Purge it?")


def _ordered(cli: CliContext, order: SortOptions, listed: Sequence["Leftover"]) -> list["Leftover"]:
    """Sizes and ages are compared as numbers: as text, 300 MiB would follow 2 GiB."""
    rows = [
        {**leftover.raw, **_row(leftover), "size": leftover.size_bytes, "age": leftover.age_seconds}
        for leftover in listed
    ]
    by_id = {leftover.id: leftover for leftover in listed}
    return [by_id[row["id"]] for row in order.ordered(cli.output, rows)]


def _row(leftover: "Leftover") -> dict[str, str | None]:
    if leftover.pool is None:
        where = "control host"
    elif leftover.storage:
        where = f"{leftover.pool}@{leftover.storage}"
    else:
        where = f"{leftover.nodes[0]}:{leftover.pool}"
    unit_seconds = next((unit for unit in (86_400, 3600, 60) if leftover.age_seconds >= unit), 1)
    return {
        "id": leftover.id,
        "size": _size(leftover.size_bytes),
        "origin": leftover.origin,
        "age": format_duration(leftover.age_seconds // unit_seconds * unit_seconds),
        "where": where,
        "instance": leftover.instance_name and f"{leftover.namespace}/{leftover.instance_name}",
        "disks": " ".join(leftover.disks),
    }


def _size(size_bytes: int) -> str:
    return f"{size_bytes / 2**30:.1f} GiB" if size_bytes >= 2**30 else f"{math.ceil(size_bytes / 2**20)} MiB"

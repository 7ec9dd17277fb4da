"""`fleet top`."""

from collections.abc import Mapping
from typing import Annotated, Any, Final

from typer import Option

from fleet.cli.completion import completion
from fleet.cli.session import CliContext

TITLES: Final = {"busiest": "Busiest", "most_starved": "Most starved"}
IDENTITY: Final = ("name", "namespace", "node", "cpus")
RATES: Final = {
    "disk": ("disk_read_bytes_per_second", "disk_write_bytes_per_second"),
    "network": ("network_in_bytes_per_second", "network_out_bytes_per_second"),
}
FIGURES: Final = ("cpu_use", "cpu_wait", "memory_mb")
LEGEND: Final = "CPU in threads. Disk (read/write) and network (in/out) in MiB/s. ? is unknown."


def top(
    cli: CliContext,
    node: Annotated[str | None, Option(help="Only the guests of this node", autocompletion=completion.nodes)] = None,
    limit: Annotated[int, Option(min=1, help="The length of each list")] = 10,
) -> None:
    """Show the busiest and the most starved guests, and those at a rate limit."""
    output = cli.output
    found = cli.api.get("/top", node=node, limit=limit)
    if output.is_json:
        output.json(found)
    elif not output.is_human:
        rows = [{"list": key, **guest} for key in (*TITLES, "at_limit") for guest in found.get(key, ())]
        output.listing(rows, ("list", *IDENTITY, *FIGURES, *RATES["disk"], *RATES["network"]))
    elif not found["total"]:
        output.text("no running guest has figures; the first come within two minutes of its start")
    else:
        for key, title in TITLES.items():
            output.text(title, style="bold")
            output.listing(list(map(_row, found[key])), (*IDENTITY, *FIGURES, *RATES), title="guest is known to wait")
            output.text()
        if found["at_limit"]:
            output.text("At a rate limit (*)", style="bold")
            output.listing(list(map(_row, found["at_limit"])), ("name", "namespace", "node", *RATES, "limit"))
            output.text()
        output.text(LEGEND, style="dim")


def _row(guest: Mapping[str, Any]) -> dict[str, Any]:
    row = dict(guest)
    reached = guest["limits_reached"]
    row["limit"] = ", ".join(limit.removesuffix("_mb").replace("_", "-") for limit in reached)
    for name, digits in zip(FIGURES, (2, 2, 0), strict=True):
        row[name] = "?" if guest[name] is None else f"{guest[name]:.{digits}f}"
    for name, rates in RATES.items():
        row[name] = "/".join("?" if guest[rate] is None else f"{guest[rate] / 1024**2:.1f}" for rate in rates)
        if any(limit.startswith(name) for limit in reached):
            row[name] += "*"
    return row

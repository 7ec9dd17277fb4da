"""The nodes that would not be recovered automatically, as `fleet capacity` shows them."""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Any, Final

from fleet.cli.printing.output import Output
from fleet.cli.session import CliContext

PAGE: Final = 1000
REASONS_MAX: Final = 10
NAMES_MAX: Final = 3


def read_forecast(cli: CliContext) -> dict[str, Any]:
    forecast: dict[str, Any] = cli.api.get("/placements/recovery", limit=PAGE)
    while forecast["next_cursor"] is not None:
        page = cli.api.get("/placements/recovery", limit=PAGE, cursor=forecast["next_cursor"])
        forecast = page | {"items": forecast["items"] + page["items"]}
    return forecast


def show_forecast(output: Output, forecast: Mapping[str, Any], *, everything: bool) -> None:
    if output.is_json:
        output.json(forecast)
    elif output.is_human:
        print_obstacles(output, forecast["items"], forecast["nodes"], forecast["age_seconds"], everything=everything)
        _print_replicas(output, forecast["waiting_replicas"], everything=everything)
        output.text("To see how many more instances fit, add --shape; to check the loss of a node, --survive node.")
    else:
        output.listing(forecast["items"], ("node", "reason", "detail"))


def print_obstacles(
    output: Output, obstacles: Sequence[Mapping[str, Any]], nodes: int, age_seconds: float | None, *, everything: bool
) -> None:
    """Print one line for all nodes that have the same reason."""
    if age_seconds is None:
        output.text(f"Automatic recovery: {obstacles[0]['detail'] if obstacles else 'there are no nodes'}.")
        return
    age = f"as of {age_seconds:.0f} s ago"
    if not obstacles:
        output.text(f"Nodes that would not be recovered automatically: none, {age}.")
        return
    output.text(f"Nodes that would not be recovered automatically: {len(obstacles)} of {nodes}, {age}.")
    names_by_detail = defaultdict(list)
    for obstacle in obstacles:
        names_by_detail[obstacle["detail"]].append(obstacle["node"])
    groups = sorted(names_by_detail.items(), key=lambda group: -len(group[1]))
    shown = groups if everything else groups[:REASONS_MAX]
    for detail, names in shown:
        output.text(f"  {_listed(names, everything=everything)}: {detail}")
    hidden = sum(len(names) for _, names in groups[len(shown) :])
    if hidden:
        output.text(f"… and {hidden} more nodes; --all shows them")


def _print_replicas(output: Output, names_by_node: Mapping[str, Sequence[str]], *, everything: bool) -> None:
    replicas = [f"{name} on {node}" for node, names in sorted(names_by_node.items()) for name in names]
    if replicas:
        output.text(
            f"Replicas that would wait for a node without a sibling: {_listed(replicas, everything=everything)}."
        )


def _listed(names: Sequence[str], *, everything: bool) -> str:
    if everything or len(names) <= NAMES_MAX:
        return ", ".join(names)
    return f"{', '.join(names[:NAMES_MAX])} and {len(names) - NAMES_MAX} more"

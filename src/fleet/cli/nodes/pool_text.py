"""The table of further storage pools in `fleet node show` and `fleet resources`."""

from collections.abc import Mapping
from operator import itemgetter
from typing import Any, Final

from fleet.cli.printing.output import Output

COLUMNS: Final = ("pool", "node", "state", "storage", "left_gb", "committed_gb", "limit_gb", "measured_free_gb")


def print_pools(output: Output, nodes: Mapping[str, Mapping[str, Any]]) -> None:
    rows = [
        _row(name, node, pool, is_node_missing=figures.get("state") == "missing")
        for node, figures in nodes.items()
        for name, pool in (figures["storage_pools"] or {}).items()
    ]
    if not rows:
        return
    rows.sort(key=itemgetter("pool"))
    output.text()
    output.listing(rows, [column for column in COLUMNS if column != "node" or len(nodes) > 1])
    for row in rows:
        if row["cause"]:
            output.text(f"Pool {row['pool']} of {row['node']} is offline: {row['cause']}", style="bold red")


def _row(name: str, node: str, pool: Mapping[str, Any], *, is_node_missing: bool) -> dict[str, Any]:
    if pool["offline"]:
        state = "offline"
    elif is_node_missing:
        state = "unknown"
    else:
        state = "online"
    return {
        "pool": name,
        "node": node,
        "state": state,
        "cause": pool["offline"],
        "storage": pool["storage"] or "local",
        "left_gb": 0 if pool["offline"] else pool["limit_gb"] - pool["used_gb"],
        "committed_gb": pool["used_gb"],
        "limit_gb": pool["limit_gb"],
        "measured_free_gb": pool["free_gb"],
    }

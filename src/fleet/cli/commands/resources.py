"""`fleet resources`."""

from collections.abc import Mapping
from operator import itemgetter
from typing import Annotated, Any, Final

from typer import Option

from fleet.cli.nodes.pool_text import print_pools
from fleet.cli.printing.output import Output, abridge, plain
from fleet.cli.session import CliContext
from fleet.model.base.timestamps import format_duration
from fleet.model.capacity.resources import CLUSTER_DIMENSIONS

FIGURES: Final = (
    *("node", "state", "scheduling", "takes_instances", "takes_none_because", "sample_age_seconds"),
    *("cpu_max_per_instance", "cpu_schedulable", "cpu_schedulable_from_fallback", "cpu_hard_max", "cpu_measured"),
    *("cpu_committed", "cpu_committed_row_present", "cpu_limit", "cpu_available"),
    *("cpu_load_1", "cpu_load_5", "cpu_load_15", "expected_demand"),
    *("memory_reserved_mb", "ram_max_per_instance", "ram_max", "ram_measured", "ram_committed", "ram_limit"),
    *("ram_available", "wake_risk_mb", "disk_committed", "disk_limit", "disk_available"),
    *("instances_total", "instances_active", "queue_waiting"),
)
# A terminal gets the first of these column sets that fits.
LONG: Final = (
    *("node", "takes", "cpu_left", "cpu_committed", "cpu_measured", "cpu_limit", "cpu_hard_max", "load"),
    *("ram_left_mb", "ram_committed_mb", "ram_measured_mb", "ram_limit_mb", "wake_risk_mb"),
    *("disk_left_gb", "disk_committed_gb", "disk_limit_gb", "instances", "queue"),
)
MIDDLE: Final = [name for name in LONG if name not in {"cpu_measured", "ram_measured_mb", "cpu_hard_max", "instances"}]
SHORT: Final = ("node", "takes", "cpu_left/limit", "ram_gb_left/limit", "disk_gb_left/limit", "load", "queue")
CLUSTER: Final = ("total", "claimed", "claims_unused", "unclaimed_used", "overage", "left")
DIFFERENCES_SHOWN_MAX: Final = 5
UNLIMITED: Final = "unlimited"
ALERT: Final = "bold red"


def resources(
    cli: CliContext,
    verify: Annotated[
        bool, Option("--verify", help="Verify the ledger now, instead of showing the last result")
    ] = False,
) -> None:
    """Show the free capacity of each node and of the cluster, and whether the ledger's counters are correct."""
    output = cli.output
    view = cli.api.get("/admin/resources", verify="true" if verify else None)
    if output.is_json:
        output.json(view)
        return
    if not output.is_human:
        output.listing([{"node": name, **figures} for name, figures in view["per_node"].items()], FIGURES)
        return
    if view["capacity_degraded"]:
        output.text("The ledger's counters cannot be read now; figures that need them are shown as -.", style=ALERT)
    _print_nodes(output, view)
    print_pools(output, view["per_node"])
    if pools := view["pools_available"]:
        sums = ", ".join(f"{left_gb} GiB in {name}" for name, left_gb in pools.items())
        output.text(f"Left in all: {sums}. A shared storage counts once.", style="dim")
    _print_supplies(output, view["per_node"])
    if cluster := view["cluster"]:
        rows = []
        for name in CLUSTER_DIMENSIONS:
            row = {"cluster": name} | {part: cluster[f"{part}_{name}"] for part in CLUSTER}
            rows.append(row | {part: UNLIMITED for part in ("total", "left") if row[part] is None})
        output.text()
        output.listing(rows, ("cluster", *CLUSTER))
        nodes = f"{cluster['counted_nodes']} node{'' if cluster['counted_nodes'] == 1 else 's'}"
        output.text(f"{nodes} counted. Left: for namespaces without a claim, and for new claims.", style="dim")
    output.text()
    _print_last_pass(output, view["last_pass"])
    if view["drift"] is not None:
        _print_drift(output, view["drift"])
    elif verify:
        output.text("The counters cannot be compared with the charges now.", style=ALERT)
    else:
        output.text("The reconciler has not verified the ledger yet; --verify does it now.", style=ALERT)


def _print_drift(output: Output, drift: Mapping[str, Any]) -> None:
    age_seconds = round(drift["age_seconds"])
    verified = f"Verified {format_duration(age_seconds)} ago" if age_seconds else "Verified now"
    if count := drift["count"]:
        text = _differences("{row} {figure} is {stored}, should be {recomputed}", drift["differences"], count)
        output.text(f"{verified}, found {count}: {text}", style=ALERT)
    else:
        output.text(f"{verified}: every counter agreed with the charges.")


def _node_row(name: str, node: Mapping[str, Any]) -> dict[str, Any]:
    def limit(key: str) -> Any:
        """Null means unlimited if the node has a ledger row, and unknown if it has none."""
        return UNLIMITED if node[key] is None and node["cpu_committed_row_present"] else node[key]

    return {
        **node,
        "node": name,
        "takes": "yes" if node["takes_instances"] else node["takes_none_because"],
        "cpu_left": UNLIMITED if limit("cpu_limit") == UNLIMITED else node["cpu_available"],
        "cpu_limit": limit("cpu_limit"),
        "load": node["cpu_load_1"],
        "ram_left_mb": node["ram_available"],
        "ram_committed_mb": node["ram_committed"],
        "ram_measured_mb": node["ram_measured"],
        "ram_limit_mb": limit("ram_limit"),
        "disk_left_gb": node["disk_available"],
        "disk_committed_gb": node["disk_committed"],
        "disk_limit_gb": limit("disk_limit"),
        "instances": node["instances_committed"],
        "queue": node["queue_waiting"],
    }


def _pair(row: Mapping[str, Any], left: str, limit: str, *, to_gib: bool = False) -> str:
    values = [row[name] for name in (left, limit) if name in row]  # The total has no limit.
    if to_gib:  # Round down, so that the amount shown is available.
        values = [mib * 10 // 1024 / 10 if isinstance(mib, int) else mib for mib in values]
    return "/".join(map(plain, values))


def _print_nodes(output: Output, view: Mapping[str, Any]) -> None:
    rows = [_node_row(name, node) for name, node in view["per_node"].items()]
    count = view["nodes"]["hypervisors"]
    summed = view["nodes"]["in_total"]
    if rows:
        cpus, ram, disk = (view["total"][name] for name in ("cpu_available", "ram_available", "disk_available"))
        if cpus is None and not view["capacity_degraded"]:
            cpus = UNLIMITED
        takes = f"{summed}/{count}"
        rows.append({"node": "in all", "takes": takes, "cpu_left": cpus, "ram_left_mb": ram, "disk_left_gb": disk})
    for row in rows:
        row["cpu_left/limit"] = _pair(row, "cpu_left", "cpu_limit")
        row["ram_gb_left/limit"] = _pair(row, "ram_left_mb", "ram_limit_mb", to_gib=True)
        row["disk_gb_left/limit"] = _pair(row, "disk_left_gb", "disk_limit_gb")
    columns = next((columns for columns in (LONG, MIDDLE) if output.fits(rows, columns)), SHORT)
    output.listing(rows, columns, title="hypervisors")
    if rows and summed < count:
        output.text("The total counts only hypervisors that accept instances.", style="dim")


def _print_supplies(output: Output, nodes: Mapping[str, Any]) -> None:
    rows = [
        {"resource": name, "node": node, **amounts, "left": amounts["available"]}
        for node, figures in nodes.items()
        for field in ("hardware_resources", "custom_resources")
        for name, amounts in (figures[field] or {}).items()
    ]
    if rows:
        output.text()
        output.listing(sorted(rows, key=itemgetter("resource")), ("resource", "node", "left", "committed", "limit"))


def _print_last_pass(output: Output, last: Mapping[str, Any]) -> None:
    if last["ended_at"] is None:
        output.text("No reconcile pass has succeeded yet: is sf-reconciler running?", style=ALERT)
    else:
        text = f"Last pass: {format_duration(round(last['age_seconds']))} ago"
        if last["duration_seconds"] is not None:
            text += f", took {round(last['duration_seconds'] * 1000)} ms"
        if count := last["corrections"]:
            text += f", corrected {count}: " + _differences("{row} {figure} {old} to {new}", last["corrected"], count)
        output.text(f"{text}, corrected nothing." if count == 0 else f"{text}.")
        if last["stale"]:
            limit = format_duration(round(last["stale_after_seconds"]))
            output.text(f"No pass has succeeded for more than {limit}: is sf-reconciler running?", style=ALERT)
    if (failure := last["last_failure"]) and failure["since_last_good"]:
        age = format_duration(round(failure["age_seconds"]))
        output.text(f"A pass failed {age} ago, and none has succeeded since: {failure['error']}", style=ALERT)


def _differences(template: str, rows: list[Mapping[str, Any]], total: int) -> str:
    return abridge([template.format_map(row) for row in rows], DIFFERENCES_SHOWN_MAX, total=total, separator="; ")

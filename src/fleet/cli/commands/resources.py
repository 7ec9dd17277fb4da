"""`fleet resources`."""

from collections.abc import Mapping
from typing import Any, Final

from fleet.cli.durations import format_duration
from fleet.cli.output import Output, abridge, plain
from fleet.cli.session import CliContext
from fleet.model.resources import CLUSTER_DIMENSIONS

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


def resources(cli: CliContext) -> None:
    """Show the free capacity of each node and of the cluster, and whether the ledger's counters are correct."""
    output, view = cli.output, cli.get("/admin/resources")
    if output.is_json:
        output.json(view)
        return
    if not output.is_human:
        output.listing([{"node": name, **figures} for name, figures in view["per_node"].items()], FIGURES)
        return
    if view["capacity_degraded"]:
        output.text("The ledger's counters cannot be read now; figures that need them are shown as -.", style=ALERT)
    _print_nodes(output, view)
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
    drift = view["drift"]
    if drift is None:
        output.text("The counters cannot be compared with the charges now.", style=ALERT)
    elif drift["count"]:
        text = _differences("{row} {figure} is {stored}, should be {recomputed}", drift["differences"], drift["count"])
        output.text(f"Drift, {drift['count']} now: {text}", style=ALERT)
    else:
        output.text("Every counter agrees with the charges now.")


def _print_nodes(output: Output, view: Mapping[str, Any]) -> None:
    rows = []
    for name, node in view["per_node"].items():
        row = node | {"node": name, "takes": "yes" if node["takes_instances"] else node["takes_none_because"]}
        row.update(load=node["cpu_load_1"], queue=node["queue_waiting"], instances=node["instances_committed"])
        if node["cpu_committed_row_present"]:
            row |= {limit: UNLIMITED for limit in ("cpu_limit", "ram_limit", "disk_limit") if node[limit] is None}
        rows.append(row | {"cpu_available": UNLIMITED} if row["cpu_limit"] == UNLIMITED else row)
    count, summed = view["nodes"]["hypervisors"], view["nodes"]["in_total"]
    if rows:
        total = {name: view["total"][name] for name in ("cpu_available", "ram_available", "disk_available")}
        if total["cpu_available"] is None and not view["capacity_degraded"]:
            total["cpu_available"] = UNLIMITED
        rows.append(total | {"node": "in all", "takes": f"{summed}/{count}"})
    for row in rows:
        for resource, unit, short in (("cpu", "", "cpu"), ("ram", "_mb", "ram_gb"), ("disk", "_gb", "disk_gb")):
            row[f"{resource}_left"] = row[f"{resource}_available"]
            pair = [row[name] for name in (f"{resource}_left", f"{resource}_limit") if name in row]
            if resource == "ram":  # Round down, so that the amount shown is available.
                pair = [mib * 10 // 1024 / 10 if isinstance(mib, int) else mib for mib in pair]
            row[f"{short}_left/limit"] = "/".join(map(plain, pair))
            for part in ("left", "committed", "measured", "limit"):
                row[f"{resource}_{part}{unit}"] = row.get(f"{resource}_{part}")
    columns = next((columns for columns in (LONG, MIDDLE) if output.fits(rows, columns)), SHORT)
    output.listing(rows, columns, title="hypervisors")
    if rows and summed < count:
        output.text("The total counts only hypervisors that accept instances.", style="dim")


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

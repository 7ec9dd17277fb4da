"""The report of the simulator, the replay, the demo and the claim exercise, with its tables and files."""

import csv
import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from rich.console import Console
from rich.table import Table
from rich.text import Text

from fleet.cli.printing.output import echo, printable
from fleet.simulation.compare import Estimate
from fleet.simulation.scenario import SECOND_US
from fleet.simulation.tally import UsagePoint

Document = Mapping[str, Any]
LABELS: Final = {"cpus": "CPUs", "memory_mb": "memory", "disk_gb": "disk", "gpus": "GPUs"}
REASONS_SHOWN: Final = 12
LABEL_WIDTH: Final = 42
COLUMN_WIDTH: Final = 20
NARROW_COLUMN_WIDTH: Final = 13
HIDDEN_IF_ZERO: Final = ("never_fits", "expired", "pending", "delayed", "demand_waived", "wake")  # prefixes
ROWS: Final = (  # figure or group of figures, label, decimals
    ("requested", "requested", 1),
    ("placed", "placed", 1),
    ("placed_percent", "placed, %", 2),
    ("refused", "refused", 1),
    ("refused_by_code", "refused as", 1),
    ("never_fits", "of these, too large for an empty fleet", 1),
    ("expired", "expired", 1),
    ("pending", "pending at the end", 1),
    ("delayed", "placed after waiting", 1),
    ("oversold", "oversold", 0),
    ("rejected_percent_by_class", "rejected, % of", 2),
    ("utilisation_percent", "used over time, % of", 2),
    ("utilisation_percent_at_end", "used at the end, % of", 2),
    ("nodes_in_use", "nodes in use, over time", 1),
    ("compaction", "compaction", 3),
    ("stranded_percent", "stranded, % of free", 2),
    ("bands_percent", "% of nodes in band", 2),
    ("wait_ms", "wait, ms,", 1),
    ("tries_per_placement", "tries per placement", 3),
    ("refused_tries_per_placement", "refused tries per placement", 3),
    ("contended_percent", "met a locked row, % of requests", 2),
    ("demand_waived", "placed over the load target", 1),
    ("wakes", "wakes", 1),
    ("wake_shortfalls", "wakes without enough memory", 2),
    ("wake_shortfall_mb_peak", "largest such shortfall, MiB", 1),
    ("placed_at_first_gpu_refusal", "placed before the first GPU refusal", 1),
    ("gpus_unallocated_at_first_refusal", "GPUs unallocated then", 1),
    ("gpu_fragmentation_percent_at_first_refusal", "GPU fragmentation then, %", 2),
    ("gpus_unallocated_at_one_percent_refused", "GPUs unallocated at 1 % GPU refusals", 1),
    ("gpus_unallocated_at_end", "GPUs unallocated at the end", 1),
    ("gpu_fragmentation_percent_at_end", "GPU fragmentation at the end, %", 2),
)


@dataclass
class Report:
    """The result of a run. Tables and plots are views of its JSON `document`."""

    document: dict[str, Any]
    summary: str
    faults: dict[str, list[Any]]  # by kind
    faults_shown: int | None = 5  # of each kind; None: all

    @property
    def good(self) -> bool:
        return not any(self.faults.values())

    def show(self, console: Console, *, as_json: bool = False) -> None:
        """Print the faults and the summary on `console`, and if requested the document on standard output."""
        for kind, faults in self.faults.items():
            shown = faults[: self.faults_shown]
            if len(shown) < len(faults):
                shown.append(f"and {len(faults) - len(shown)} more")
            for fault in shown:
                echo(console, f"{kind}: {fault}", "red")
        if self.summary:
            echo(console, self.summary, "green" if self.good else "red")
        if as_json:
            print(json.dumps(self.document, indent=1))


def show_table(console: Console, title: str, headings: Sequence[str], rows: Iterable[Iterable[object]]) -> None:
    """Print a table. Control characters in cells are escaped, and brackets are not markup."""
    table = Table(*headings, show_header=bool(headings))
    for row in rows:
        table.add_row(*(cell if isinstance(cell, Text) else Text(printable(str(cell), keep="")) for cell in row))
    echo(console, title, "bold")
    console.print(table, soft_wrap=False)


def show_comparison(console: Console, report: Document, estimates: Mapping[str, Mapping[str, Estimate]]) -> None:
    """A narrow terminal gets only the means, in as many tables as it needs."""
    strategies = report["strategies"]
    narrow = console.is_terminal and console.width < LABEL_WIDTH + COLUMN_WIDTH * len(strategies)
    columns = max(1, (console.width - LABEL_WIDTH) // (NARROW_COLUMN_WIDTH if narrow else COLUMN_WIDTH))

    def cell(estimate: Estimate, decimals: int) -> Text:
        text = Text("-" if estimate.mean is None else f"{estimate.mean:,.{decimals}f}", justify="right")
        if estimate.difference is None:
            return text
        difference = f"{estimate.difference:+,.{decimals}f}"
        if narrow:
            return text.append(difference[0] if estimate.significant else "")
        interval = "" if estimate.half_width is None else f" ± {estimate.half_width:,.{decimals}f}"
        return text.append(f"\n{difference}{interval}", "bold" if estimate.significant else "dim")

    method = "means; + or - marks a significant difference to the first strategy" if narrow else report["method"]
    for start in range(0, len(strategies), columns):
        shown = strategies[start : start + columns]
        rows = []
        for figure, label, decimals in ROWS:
            for name, row in estimates.items():
                group, _, key = name.partition(".")
                is_hidden = name.startswith(HIDDEN_IF_ZERO) and not any(estimate.mean for estimate in row.values())
                if group == figure and not is_hidden:
                    cells = [cell(row[strategy], decimals) for strategy in shown]
                    rows.append([f"{label} {LABELS.get(key, key)}", *cells])
        show_table(console, f"seeds: {len(report['seeds'])}; {method}", ["", *shown], rows)
    for strategy in strategies:
        sizes = (run["figures"]["largest_placeable"] or "none" for run in report["runs"] if run["strategy"] == strategy)
        echo(console, f"  {strategy}: largest shape that still fits: {', '.join(dict.fromkeys(sizes))}")


def show_replay(console: Console, report: Document) -> None:
    gpus = report["gpus"]
    peaks = report["utilisation_percent_peak"]
    rows = {
        "departed": report["departed"],
        "create latency": ", ".join(f"{name} {value} ms" for name, value in report["create_ms"].items()),
        "longest send delay": f"{report['late_s_max']} s" if report["inputs"]["speed"] else "-",
        "peak utilisation": ", ".join(f"{LABELS[name]} {value} %" for name, value in peaks.items()),
        "samples": ", ".join(f"{value} {name}" for name, value in report["samples"].items()),
        "GPUs" if gpus["sent"] else "GPUs (not sent)": "{tasks} tasks request {asked} of {there}".format(**gpus),
        "fractions of a GPU": "{sharing} tasks, with --shares {a_share}".format(**gpus),
        "tries of another GPU kind": gpus["went_on_to_next_kind"],
    }
    show_table(console, "Replay", (), rows.items())
    if refused := report["refused"]:
        stages = report["refused_by_stage"][:REASONS_SHOWN]
        reasons = report["nodes_dropped_by_reason"][:REASONS_SHOWN]
        show_table(console, "Refusals by deciding stage", ("code", "stage", "creates"), map(dict.values, stages))
        means = [(entry["stage"], entry["reason"], f"{entry['count'] / refused:.1f}") for entry in reasons]
        show_table(console, "Nodes dropped per refusal", ("stage", "reason", "mean"), means)
        echo(console, f"Last refusal: {report['example_refusal']}")


def write_files(folder: Path, report: Document, points: Sequence[UsagePoint]) -> list[str]:
    """Write the report and the curve, and return their paths. The CSV file holds only numbers, no user text."""
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "report.json").write_text(json.dumps(report, indent=1) + "\n")
    with (folder / "utilisation.csv").open("w", newline="") as file:
        writer = csv.writer(file)
        headings = [f"{kind}_{name}" for name in LABELS for kind in ("used", "total")]
        writer.writerow(["trace_s", "elapsed_s", *headings, "placed", "refused", "departed"])
        for point in points:
            times = (point.at_us // SECOND_US, f"{point.elapsed_seconds:.3f}")
            amounts = [values.get(name) for name in LABELS for values in (point.used, point.total)]
            writer.writerow([*times, *amounts, point.placed, point.refused, point.departed])
    return [str(folder / "report.json"), file.name]

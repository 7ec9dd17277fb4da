"""Plots of reports. The `draw_*` functions return the written paths, or a hint if matplotlib is missing."""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Final

import numpy as np

from fleet.cli.printing.output import printable
from fleet.loadtest.report import LABELS, Document
from fleet.simulation.figures import BANDS
from fleet.simulation.run import RunResult
from fleet.simulation.scenario import SECOND_US
from fleet.simulation.tally import UsagePoint

MATPLOTLIB_HINT: Final = "no plot: matplotlib is not installed (pip install 'sf-fleet[plots]')"
# Okabe and Ito's palette for colour-blind readers.
COLOURS: Final = ("#0072B2", "#E69F00", "#009E73", "#D55E00", "#CC79A7", "#56B4E9", "#F0E442", "#000000")
SHADES: Final = ("#deebf7", "#9ecae1", "#4292c6", "#08519c", "#08306b")
AT_THE_END: Final = {
    "utilisation_percent_at_end.cpus": "CPUs\nused",
    "utilisation_percent_at_end.memory_mb": "memory\nused",
    "stranded_percent.memory_mb": "free memory\nstranded",
    "gpus_unallocated_percent": "GPUs\nunallocated",
    "gpu_fragmentation_percent_at_first_refusal": "GPU fragmen-\ntation at the\nfirst refusal",
}


def draw_replay(path: Path, report: Document, points: Sequence[UsagePoint]) -> list[str]:
    if not find_spec("matplotlib"):
        return [MATPLOTLIB_HINT]
    title = "{inputs[nodes]} nodes on {inputs[database]}: {placed} placed, {refused} refused, {oversold} oversold"
    seconds, unit = (1, "requests drawn") if report["inputs"]["fill_percent"] else _time_unit(points)
    times = [point.at_us / SECOND_US / seconds for point in points]
    with _figure(path, title.format(**report), columns=1) as (usage, counts):
        for name in points[0].total:
            values = [point.percent(name) if point.total[name] else np.nan for point in points]
            usage.step(times, values, where="post", label=LABELS[name])
        for name in ("placed", "refused", "departed"):
            counts.plot(times, [getattr(point, name) for point in points], label=name)
        for panel, label in ((usage, "committed, % of the limit"), (counts, "instances")):
            panel.set(xlabel=unit, ylabel=label, ylim=(0, None))
            panel.legend(loc="upper left")
    return [str(path)]


def draw_simulation(target: Path, report: Document, results: Sequence[RunResult]) -> list[str]:
    """Draw the comparison into a .png file, or into a folder together with the first seed's curves."""
    if not find_spec("matplotlib"):
        return [MATPLOTLIB_HINT]
    inputs = report["inputs"]
    seeds = report["seeds"]
    paths = [target / "comparison.png", target / "over-time.png"]
    requests = report["comparison"]["requested"][report["strategies"][0]]["mean"]
    title = f"{inputs['nodes']:,} nodes, {inputs['gpus']:,} GPUs, {requests:,.0f} requests ({inputs['load']['kind']})"
    method = f"mean of {len(seeds)} seeds, bars: 95 % interval" if len(seeds) > 1 else f"seed {seeds[0]}"
    _draw_comparison(target if target.suffix == ".png" else paths[0], f"{title}; {method}", report)
    if target.suffix == ".png":
        return [str(target)]
    scarce = "gpus" if inputs["gpus"] else "cpus"
    labels = ("Memory committed, %", f"{LABELS[scarce]} committed, %", "Nodes in use", "Requests refused or expired")
    seconds, unit = _time_unit(results[0].points)
    with _figure(paths[1], f"{title}; seed {seeds[0]}") as panels:
        for run in (result for result in results if result.seed == seeds[0]):
            times = [point.at_us / SECOND_US / seconds for point in run.points]
            rows = [(at.percent("memory_mb"), at.percent(scarce), at.nodes_in_use, at.refused) for at in run.points]
            for column, panel in enumerate(panels):
                panel.plot(times, [row[column] for row in rows], label=run.strategy)
        for panel, label in zip(panels, labels, strict=True):
            panel.set(title=label, xlabel=f"simulated {unit}", ylim=(0, None))
        panels[0].legend()
    return [str(path) for path in paths]


def _draw_comparison(path: Path, title: str, report: Document) -> None:
    strategies = report["strategies"]
    figures = report["comparison"]

    def column(figure: str, field: str = "mean") -> Any:
        return np.array([figures[figure][strategy][field] or 0.0 for strategy in strategies])

    def grouped_bars(panel: Any, labels: Mapping[str, str]) -> None:
        width = 0.8 / len(strategies)
        groups = np.arange(len(labels))
        for number, strategy in enumerate(strategies):
            heights = [column(figure)[number] for figure in labels]
            panel.bar(groups - 0.4 + number * width, heights, width, align="edge", label=strategy)
        panel.set_xticks(groups, [printable(label) for label in labels.values()])
        panel.margins(y=0.25)
        panel.legend(ncols=3, loc="upper center")

    with _figure(path, title) as (placed, rejected, unused, bands):
        errors = column("placed", "half_width")[1:] if len(report["seeds"]) > 1 else None
        placed.barh(strategies[1:], column("placed", "difference")[1:], xerr=errors, color=COLOURS[1:], capsize=4)
        placed.axvline(0, color="black", linewidth=0.8)
        placed.invert_yaxis()
        placed.set(title="Placed requests", xlabel=f"difference to {strategies[0]} ({column('placed')[0]:,.1f})")
        grouped_bars(rejected, {name: name.partition(".")[2] for name in figures if name.startswith("rejected_")})
        rejected.set(title="Rejected requests by size class", ylabel="% of the class")
        rejected.tick_params(axis="x", labelrotation=25)
        grouped_bars(unused, {name: label for name, label in AT_THE_END.items() if name in figures})
        unused.set(title="Used and unusable capacity at the end", ylabel="%")
        shares = [column(f"bands_percent.{band}") for band in BANDS]
        for number, band in enumerate(BANDS):
            bands.bar(strategies, shares[number], bottom=sum(shares[:number]), color=SHADES[number], label=band)
        bands.set(title="Nodes by band of load or committed memory", ylabel="% of the nodes, over time", ylim=(0, 118))
        bands.legend(ncols=3, loc="upper center")


@contextmanager
def _figure(path: Path, title: str, columns: int = 2) -> Iterator[list[Any]]:
    """Yield two rows of panels, then save them."""
    import matplotlib as mpl
    from matplotlib.figure import Figure

    # Users name size classes, so `$` must not start a formula.
    with mpl.rc_context({"text.parse_math": False, "axes.axisbelow": True, "legend.fontsize": 8}):
        figure = Figure(figsize=(12, 9), layout="constrained")
        figure.suptitle(title)
        for panel in figure.subplots(2, columns, squeeze=False).flat:
            panel.set_prop_cycle(color=COLOURS, linestyle=("-", "--", "-.", ":") * 2)
            panel.grid(alpha=0.3)
        yield figure.axes
        path.parent.mkdir(parents=True, exist_ok=True)
        figure.savefig(path, dpi=110)


def _time_unit(points: Sequence[UsagePoint]) -> tuple[int, str]:
    span = points[-1].at_us / SECOND_US if points else 0
    units = ((86_400, "days"), (3600, "hours"), (60, "minutes"))
    return next((unit for unit in units if span > 3 * unit[0]), (1, "seconds"))

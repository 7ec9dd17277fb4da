"""`fleet simulate --history`: start a back-test on the service, wait for it, and print its report."""

import contextlib
import math
from collections.abc import Mapping
from dataclasses import fields
from typing import Any, Final

from fleet.cli.outcome import CliRefusal, Misused
from fleet.cli.parsing.flags import pairs
from fleet.cli.printing import output
from fleet.cli.printing.steps import steps
from fleet.cli.session import CliContext
from fleet.client import ClientError
from fleet.client.routes import without_none
from fleet.client.waiting import poll
from fleet.loadtest.options import SimulateOptions
from fleet.loadtest.simulate import parse_shape
from fleet.model.scheduling.backtest import ADDED_NODES_MAX

APPLICABLE: Final = frozenset(
    {"history", "strategies", "settings", "without_node", "add_nodes", "limit", "seed", "as_json"}
    | {"cpu_ratio", "ram_ratio", "disk_ratio"}
)


def run_backtest(cli: CliContext, options: SimulateOptions) -> None:
    started = cli.api.request("POST", "/admin/backtests", _request(options))
    path = f"/admin/backtests/{started['id']}"
    try:
        with steps(output.console(error=True), lines=False) as bars:
            update = bars.left("back-test, percent")
            update(100)
            for backtest in poll(cli.api, path, math.inf):  # the service limits its duration
                update(100 - backtest["progress_percent"])
                if backtest["state"] != "running":
                    break
    except KeyboardInterrupt:
        with contextlib.suppress(ClientError):
            cli.api.request("POST", f"{path}/cancel")
        raise
    if backtest["state"] != "done":
        raise CliRefusal({"code": backtest["state"], "detail": f"the back-test did not finish: {backtest['error']}"})
    _print_report(cli.output, backtest["report"])


def _request(options: SimulateOptions) -> dict[str, Any]:
    for field in fields(options):
        if field.name not in APPLICABLE and getattr(options, field.name) != field.default:
            flag = f"--{field.name.replace('_', '-')}"
            raise Misused(f"{flag} does not apply to --history, which uses the cluster's own nodes and requests")
    strategies = (options.strategies or "").replace(",", " ").split()
    if options.strategies is not None and not strategies:
        raise Misused("--strategies is empty", "write A,B,… or all")
    return without_none(
        history_seconds=options.history,
        strategies=strategies,
        settings=options.ratio_settings() | pairs(options.settings or [], "--set"),
        without_nodes=[name for names in options.without_node or () for name in names.split(",")],
        add_nodes=[_added_nodes(text) for text in options.add_nodes or ()],
        limit=options.limit,
        seed=options.seed,
    )


def _added_nodes(text: str) -> dict[str, Any]:
    count, colon, size = text.partition(":")
    if not (colon and count.isdecimal()):
        raise Misused(f"--add-nodes {text!r}: write COUNT:SHAPE, such as 2:64x256Gx4T or 1:64x512Gx4T+8:A100")
    if not 1 <= int(count) <= ADDED_NODES_MAX:
        raise Misused(f"--add-nodes {text!r}: the count must be from 1 to {ADDED_NODES_MAX}")
    shape = parse_shape(size, "--add-nodes")
    if len(shape.gpu_kinds) > 1:
        raise Misused(f"--add-nodes {text!r}: a node has one kind of GPU; repeat the option for another")
    return {"count": int(count), **shape.sizes, "gpu_kind": next(iter(shape.gpu_kinds), "")}


def _print_report(printer: output.Output, report: Mapping[str, Any]) -> None:
    if printer.is_json:
        printer.json(report)
        return
    recorded = report["recorded"]
    rows = [{"variant": "recorded", "refused": recorded["refused"], "refused_%": round(recorded["refused_percent"], 1)}]
    for index, variant in enumerate(report["variants"]):
        row = {
            "variant": variant["name"],
            "nodes": variant["nodes"],
            "refused": variant["refused"],
            "refused_%": round(variant["refused_percent"], 1),
        }
        if index:
            row["difference"] = f"{variant['difference_points']:+.1f}"
            row["newly_placed"] = variant["newly_placed"]
            row["newly_refused"] = variant["newly_refused"]
        for resource, peak in variant["peak_use_percent"].items():
            row[f"peak_{resource.removesuffix('_mb')}_%"] = None if peak is None else round(peak)
        rows.append(row)
    columns = ["variant", "nodes", "refused", "refused_%", "difference", "newly_placed", "newly_refused"]
    columns += ["peak_cpus_%", "peak_memory_%", "peak_gpus_%"]
    if printer.is_human:
        columns = [column for column in columns if any(row.get(column) is not None for row in rows)]
    period = f"from {report['starts_at'][:19]}Z to {report['ends_at'][:19]}Z"
    printer.text(f"requests: {report['requests']}, {period}; existing instances: {report['existing_instances']}\n")
    printer.listing(rows, columns)
    for variant in report["variants"]:
        if homeless := variant["existing_without_node"]:
            printer.text(
                f"{variant['name']}: no node has room for {homeless} of the existing instances", style="bold red"
            )
    if report["ignored"] and printer.is_human:
        printer.text("\nThe model ignores:")
        printer.listing(report["ignored"], ("feature", "count", "effect"))
    else:
        printer.text("\nThese requests use no feature that the model ignores.")
    printer.text()
    for note in report["notes"]:
        printer.text(note)

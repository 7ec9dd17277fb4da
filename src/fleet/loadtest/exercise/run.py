"""Run the sections in order, clean up, and print the result."""

from collections import Counter
from typing import Any

from fleet.cli.outcome import DONE, REFUSED, UNREACHABLE
from fleet.cli.printing.output import OutputFormat, console
from fleet.cli.session import CliContext
from fleet.client import Unreachable
from fleet.loadtest.exercise import checks
from fleet.loadtest.exercise.harness import Harness
from fleet.loadtest.report import Report
from fleet.trial.processes import interrupt_on_signals


def exercise(cli: CliContext, *, instances: bool, expiry: bool, timeout: float) -> int:
    """Return the exit code. Raises `Refused` or `Unreachable` if no check could run."""
    failure = None
    with interrupt_on_signals(deferred=True) as signals:
        run = Harness(cli, timeout, signals)
        try:
            run.say(f"Claims on {cli.url}, in the namespaces {run.prefix}-*, which are removed at the end.")
            run.prepare(instances=instances)
            run.section("requests", checks.validation)
            created = run.section("create", checks.creation)
            if created:
                run.section("capacity", checks.over_capacity, *created)
                run.section("reads", checks.reads, *created)
                run.section("permissions", checks.permissions, *created)
                run.section("update", checks.updates, *created)
                run.section("delete", checks.deletion, created[0])
            if instances:
                run.section("drawdown", checks.drawdown)
            else:
                run.record("skip", "drawdown", "--no-instances")
            run.section("takeover and expiry", checks.takeover, instances=instances, expiry=expiry)
            run.section("deleted namespace", checks.deleted_namespace)
        except KeyboardInterrupt:
            pass
        except Exception as error:  # noqa: BLE001 - leftovers are reported after any error
            failure = error
        finally:
            left = run.clean_up()
    if failure and not run.results and not left:
        raise failure
    report = _report(run.results, left, failure, interrupted=bool(signals))
    if cli.output.form is OutputFormat.SIMPLE:
        cli.output.lines([*(f"left,{leftover}" for leftover in left), report.summary])
    else:
        run.say("\nInterrupted." if signals else "", "bold red")
        report.show(console(error=not cli.output.is_human), as_json=cli.output.is_json)
    if cli.output.form is OutputFormat.CSV:
        cli.output.listing(run.results, ("result", "section", "name", "detail", "seconds"))
    if signals:
        return 128 + signals[0]
    if isinstance(failure, Unreachable):
        return UNREACHABLE
    return DONE if report.good else REFUSED


def _report(results: list[dict[str, Any]], left: list[str], failure: Exception | None, *, interrupted: bool) -> Report:
    counts = Counter(check["result"] for check in results)
    totals = {"passed": counts["pass"], "failed": counts["FAIL"], "skipped": counts["skip"], "checks": results}
    ending = {"interrupted": interrupted, "ended_by": failure and str(failure), "left_behind": left}
    skipped = f", {counts['skip']} left out" if counts["skip"] else ""
    summary = f"{counts['pass']} passed, {counts['FAIL']} failed{skipped}"
    faults = {
        "failed": [check["name"] for check in results if check["result"] == "FAIL"],
        "ended early": [str(failure)] if failure else [],
        "left behind, delete by hand": left,
    }
    return Report({**totals, **ending}, summary, faults, faults_shown=None)

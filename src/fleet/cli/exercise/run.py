"""Run the sections in order, clean up, and print the result."""

from collections import Counter

from fleet.cli.caller import Unreachable
from fleet.cli.exercise import checks
from fleet.cli.exercise.harness import Harness
from fleet.cli.outcome import DONE, REFUSED, UNREACHABLE
from fleet.cli.output import Form
from fleet.cli.processes import interrupt_on_signals
from fleet.cli.session import CliContext


def exercise(cli: CliContext, *, instances: bool, expiry: bool, timeout: float) -> int:
    """Return the exit code. Raises `Refused` or `Unreachable` if no check could run."""
    failure = None
    with interrupt_on_signals(deferred=True) as signals:
        run = Harness(cli, timeout, signals)
        try:
            run.say(f"Claims on {cli.url}, in the namespaces {run.prefix}-*, which are removed at the end.")
            run.prepare(instances=instances)
            run.section("requests", checks.validation)
            if created := run.section("create", checks.creation):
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
    counts = Counter(check["result"] for check in run.results)
    skipped = f", {counts['skip']} left out" if counts["skip"] else ""
    summary = f"{counts['pass']} passed, {counts['FAIL']} failed{skipped}"
    if signals or failure:
        run.say(f"\nEnded early: {failure}" if failure else "\nInterrupted.", "bold red")
    if left:
        run.say("\n  ".join(["\nThe clean-up failed. Delete these by hand:", *left]), "bold red")
    run.say(f"\n{summary}", "bold")
    if cli.output.form is Form.JSON:
        totals = {"passed": counts["pass"], "failed": counts["FAIL"], "skipped": counts["skip"], "checks": run.results}
        ending = {"interrupted": bool(signals), "ended_by": failure and str(failure), "left_behind": left}
        cli.output.json(totals | ending)
    elif cli.output.form is Form.SIMPLE:
        cli.output.lines([*(f"left,{one}" for one in left), summary])
    elif cli.output.form is Form.CSV:
        cli.output.listing(run.results, ("result", "section", "name", "detail", "seconds"))
    if signals:
        return 128 + signals[0]
    return UNREACHABLE if isinstance(failure, Unreachable) else REFUSED if counts["FAIL"] or left or failure else DONE

"""`fleet simulate` and `fleet replay`. Help and tab completion import this module: keep it light."""

from dataclasses import replace
from pathlib import Path
from typing import Annotated

from typer import Argument, Exit

from fleet.cli.outcome import DONE, REFUSED, Misused
from fleet.cli.printing.output import note
from fleet.cli.session import CliContext
from fleet.loadtest.options import ReplayOptions, SimulateOptions


def simulate(cli: CliContext, options: SimulateOptions) -> None:
    """Compare strategies offline, with the production engine on a virtual clock.

    With --history, the service places its own past requests again, and compares each variant with its current settings.
    """
    from fleet.loadtest.backtest import run_backtest
    from fleet.loadtest.simulate import run_simulation

    if options.history is not None:
        run_backtest(cli, options)
        return
    if options.without_node or options.add_nodes:
        raise Misused("--without-node and --add-nodes change a back-test", "add a period, such as --history 30d")
    if not (cli.output.is_human or cli.output.is_json):
        note("this report has no form for --csv or --simple; use --json")
    raise Exit(DONE if run_simulation(replace(options, as_json=cli.output.is_json)) else REFUSED)


def replay(
    nodes: Annotated[Path, Argument(help="CSV with sn, cpu_milli, memory_mib")],
    tasks: Annotated[Path, Argument(help="CSV with name, cpu_milli, memory_mib, creation_time, deletion_time")],
    options: ReplayOptions,
) -> None:
    """Replay a recorded trace through the API and verify the result.

    Optional columns: gpu and model for nodes; num_gpu, gpu_milli and gpu_spec for tasks.
    """
    from fleet.loadtest.replay import run_replay

    raise Exit(DONE if run_replay(nodes, tasks, options) else REFUSED)

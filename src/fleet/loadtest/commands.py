"""`fleet simulate` and `fleet replay`. Help and tab completion import this module: keep it light."""

from pathlib import Path
from typing import Annotated

from typer import Argument, Exit

from fleet.cli.outcome import DONE, REFUSED
from fleet.loadtest.options import ReplayOptions, SimulateOptions


def simulate(options: SimulateOptions) -> None:
    """Compare strategies offline, with the production engine on a virtual clock."""
    from fleet.loadtest.simulate import run_simulation

    raise Exit(DONE if run_simulation(options) else REFUSED)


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

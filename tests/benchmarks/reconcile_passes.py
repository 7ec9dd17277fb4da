"""A reconcile pass over a full ledger while creates go on."""

from __future__ import annotations

import json
import subprocess
import tempfile
import time
from collections import defaultdict
from collections.abc import Sequence

from fleet.trial.control_plane import LocalControlPlane
from tests.benchmarks.figures import Figure
from tests.benchmarks.load import drive
from tests.benchmarks.peer import costs_and_ratio, in_rotation
from tests.benchmarks.stage import Stage, token_of
from tests.support.programs.releases import Release

INSTANCES = 10_000
FILL_ROUNDS_MAX = 60
BUSY_CLIENTS = 4
BUSY_SECONDS = 2.0
PASS_SECONDS_MAX = 120
TURNS_PER_ROUND = 2


def reconcile_pass(stage: Stage, releases: Sequence[Release], rounds: int) -> list[Figure]:
    """Seconds of a pass at `stage.nodes` nodes and at least `INSTANCES` instances, four clients creating meanwhile."""
    seconds = defaultdict(list)
    with stage.service() as plane:
        token = token_of(plane.client())
        _fill(stage, plane.port, token)
        for release in in_rotation(releases, rounds * TURNS_PER_ROUND):
            seconds[release.name].append(_pass_seconds(release, plane, token))
    name = f"reconcile pass, {stage.nodes:,} nodes, {instances_in(stage):,} instances, creates going on"
    return costs_and_ratio(name, seconds, "s")


def instances_in(stage: Stage) -> int:
    """How many charges the ledger holds."""
    with stage.database.read() as conn:
        return int(conn.exec_driver_sql("SELECT COUNT(*) FROM charges").scalar_one())


def _fill(stage: Stage, port: int, token: str) -> None:
    for _ in range(FILL_ROUNDS_MAX):
        if instances_in(stage) >= INSTANCES:
            return
        drive(port, token, clients=8, seconds=3.0, warm_s=0.0)
    raise AssertionError(f"only {instances_in(stage)} of {INSTANCES} instances after {FILL_ROUNDS_MAX} rounds")


def _pass_seconds(release: Release, plane: LocalControlPlane, token: str) -> float:
    """The reconciler's own figure, which leaves out its start."""
    command = [*release.daemon("reconciler"), "--config", str(plane.state / "config"), "--once"]
    deadline = time.monotonic() + PASS_SECONDS_MAX
    with tempfile.TemporaryFile() as output, subprocess.Popen(command, stdout=output) as reconciler:
        while reconciler.poll() is None and time.monotonic() < deadline:
            drive(plane.port, token, clients=BUSY_CLIENTS, seconds=BUSY_SECONDS, warm_s=0.0)
        reconciler.kill()
        assert reconciler.wait() == 0, command
        output.seek(0)
        report = json.load(output)
    return float(report["duration"])

"""A reconcile pass over a full ledger while creates go on."""

from __future__ import annotations

import json
import subprocess
import tempfile
import time
from collections import defaultdict
from collections.abc import Sequence

from tests.benchmarks.creates import driver_of
from tests.benchmarks.figures import Figure
from tests.benchmarks.peer import costs_and_ratio, in_rotation, placing_sites
from tests.support.programs.releases import Release
from tests.support.scale.production_site import ProductionSite

NODES = 1000
GUESTS = 10
BUSY_CLIENTS = 4
BUSY_SECONDS = 2.0
PASS_SECONDS_MAX = 120
TURNS_PER_ROUND = 2


def reconcile_pass(releases: Sequence[Release], rounds: int) -> list[Figure]:
    seconds = defaultdict(list)
    with placing_sites(releases, NODES, GUESTS) as sites:
        for name in in_rotation(list(sites), rounds * TURNS_PER_ROUND):
            seconds[name].append(_pass_seconds(sites[name]))
    title = f"reconcile pass, {NODES:,} nodes, {NODES * GUESTS:,} instances at first, creates going on"
    return costs_and_ratio(title, seconds, "s")


def _pass_seconds(site: ProductionSite) -> float:
    """The reconciler's own figure, which leaves out its start."""
    drive = driver_of(site)
    trust = ("env", f"SSL_CERT_FILE={site.certificate}")
    command = [*trust, *site.release.daemon("reconciler"), "--config", str(site.folder / "config"), "--once"]
    deadline = time.monotonic() + PASS_SECONDS_MAX
    with tempfile.TemporaryFile() as output, subprocess.Popen(command, stdout=output) as reconciler:
        while reconciler.poll() is None and time.monotonic() < deadline:
            drive(clients=BUSY_CLIENTS, seconds=BUSY_SECONDS, warm_s=0.0)
        reconciler.kill()
        assert reconciler.wait() == 0, command
        output.seek(0)
        report = json.load(output)
    return float(report["duration"])

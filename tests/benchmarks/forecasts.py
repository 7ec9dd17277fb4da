"""The reconciler's forecast of automatic recovery, for simulated nodes on one shared storage."""

import time

from fleet import bootstrap
from fleet.config import load_settings
from fleet.ledger.nodes import samples
from fleet.ledger.records.control_plane import cluster_config
from fleet.model.access.actor import FLEET
from fleet.model.fencing.fence_devices import FenceDevice
from fleet.model.nodes.sample import SampleIn
from fleet.services.fencing.recovery_forecast import Forecaster, pause_after
from tests.benchmarks.figures import Figure
from tests.benchmarks.ledger_steps import fill_up
from tests.benchmarks.node_sample import METRICS
from tests.benchmarks.stage import Stage, stage
from tests.servers import MariaDBServer
from tests.support.ledger.fleet_setup import rows

NODES = 1000
SETTINGS = {"RAM_OVERCOMMIT_RATIO": "1.0", "CPU_OVERCOMMIT_RATIO": "4.0"}
SHARED = {**METRICS, "storage": "nfs", "disk_total_gb": 4_000_000, "disk_free_gb": 3_900_000}


def measure(server: MariaDBServer) -> list[Figure]:
    with stage(server) as built:
        for key, value in SETTINGS.items():
            cluster_config.store(built.database, key, value, by=FLEET)
        built.grow(NODES)
        fill_up(built.database, 0.7, 0.1)
        guests = len(rows(built.database, "SELECT 1 FROM charges"))
        context = bootstrap.with_parts(load_settings(None, {}), built.database, lambda _wake_up: None, {})
        forecaster = Forecaster(context, {name: FenceDevice("unused", {}) for name in built.names})
        first_seconds = _processor_seconds(built, forecaster)
        seconds = _processor_seconds(built, forecaster)
    pause_seconds = pause_after(seconds)
    figure = Figure(
        name=f"recovery forecast, {NODES:,} nodes with {guests:,} guests: share of a core",
        value=100 * seconds / pause_seconds,
        unit="%",
        below=1,
        detail=f"{seconds:.2f} s every {pause_seconds:.0f} s; the first takes {first_seconds:.2f} s",
    )
    return [figure]


def _publish(built: Stage) -> None:
    fresh = [SampleIn(name, SHARED) for name in built.names]
    samples.publish(built.database, fresh, cluster_config.load(built.database))


def _processor_seconds(built: Stage, forecaster: Forecaster) -> float:
    _publish(built)  # as in an idle fleet, each node has a new sample
    began = time.thread_time()
    obstacles = forecaster.find()
    assert not obstacles
    return time.thread_time() - began

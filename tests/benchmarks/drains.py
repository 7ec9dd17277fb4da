"""How long a drain takes beyond the migrations themselves."""

import math
import time
from contextlib import closing
from datetime import datetime

from fleet.trial.control_plane import LocalControlPlane
from tests.benchmarks.figures import Figure
from tests.benchmarks.stage import stage
from tests.servers import MariaDBServer, wait_until

INSTANCES = 50
MOVE_SECONDS = 2.0
RATIO_MAX = 1.2
NODE = {"cpu_threads": 128, "memory_mb": 262_144, "disk_gb": 4000, "faults": {"delays": {"migrate": MOVE_SECONDS}}}


def drains(server: MariaDBServer, parallels: tuple[int, ...]) -> list[Figure]:
    """Move the same instances on from node to node, with real daemons."""
    nodes, figures = [{"name": f"n{number}", **NODE} for number in range(len(parallels) + 1)], []
    with (
        stage(server) as built,
        LocalControlPlane(state=built.folder, database_url=built.database_url, simulated=nodes) as plane,
        closing(plane.client()) as caller,
    ):
        for node in nodes[1:]:
            caller.request("POST", f"/nodes/{node['name']}/cordon")
        for number in range(INSTANCES):
            caller.request("POST", "/instances", {"name": f"i{number}", "cpus": 1, "memory_mb": 512, "disk_gb": 1})
        wait_until(lambda: not caller.request("GET", "/instances?state=creating")["items"], seconds=120, what="all run")
        for number, parallel in enumerate(parallels):
            caller.request("POST", f"/nodes/n{number + 1}/uncordon")
            task = caller.request("POST", f"/nodes/n{number}/drain", {"parallel": parallel, "deadline_seconds": 300})
            most = 0
            while task["state"] == "running":
                time.sleep(0.5)
                assert plane.processes.children["sf-reconciler"].poll() is None
                task = caller.request("GET", f"/tasks/{task['id']}")
                most = max(most, task["progress"]["moving"])
            assert (task["progress"]["done"], most) == (INSTANCES, parallel), task
            took = datetime.fromisoformat(task["finished_at"]) - datetime.fromisoformat(task["created_at"])
            name = f"drain of {INSTANCES} instances, {MOVE_SECONDS:g} s each, {parallel} at once"
            floor_seconds = math.ceil(INSTANCES / parallel) * MOVE_SECONDS
            figures.append(
                Figure(
                    name=f"{name}: as long as its moves",
                    value=took.total_seconds() / floor_seconds,
                    unit="times",
                    below=RATIO_MAX,
                    detail=f"{took.total_seconds():.1f} s against {floor_seconds:.0f} s",
                )
            )
    return figures

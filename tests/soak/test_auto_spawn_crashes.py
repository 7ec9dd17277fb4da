"""A pending instance gets exactly one spawned node, although the reconciler is killed on the way."""

import os
import signal
import subprocess
from contextlib import closing
from pathlib import Path

import pytest

from fleet.trial.control_plane import LocalControlPlane, command_path

NODE = {"name": "only", "cpu_threads": 8, "memory_mb": 8192, "disk_gb": 100, "max_instances": 1}
BODY = {"cpus": 1, "memory_mb": 64, "wait_for_capacity_seconds": 600}


@pytest.mark.parametrize(
    "point",
    [
        "reconciler_after_provider_before_commit",
        "reconciler_before_pending_commit",
        "reconciler_after_pending_commit_before_wake",
    ],
)
def test_one_node_after_a_crash_and_a_full_restart(tmp_path: Path, point: str) -> None:
    state = tmp_path / "state"
    with (
        LocalControlPlane(state=state, simulated=[NODE], reconciler=False) as plane,
        closing(plane.client()) as api,
    ):
        api.request("PUT", "/admin/config/AUTO_SPAWN", {"value": "true"})
        answers = [api.send("POST", "/instances", {**BODY, "name": name}) for name in ("first", "second")]
        assert [answer.status for answer in answers] == [201, 202]
        environment = {**os.environ, "FLEET_FAULTS": f"{point}:kill", "FLEET_FAULT_DIR": str(tmp_path)}
        command = [command_path("sf-reconciler"), "--config", str(state / "config")]
        assert subprocess.run(command, env=environment, timeout=120, check=False).returncode == -signal.SIGKILL

    with LocalControlPlane(state=state, simulated=[NODE]) as plane, closing(plane.client()) as api:
        until = plane.processes.wait_until
        until("the instance runs", lambda: api.request("GET", "/instances/second")["state"] == "running", 120)
        until("the node is ready", lambda: api.request("GET", "/admin/spawns")["items"][0]["state"] == "ready", 60)
        used = {node["name"]: node["capacity"]["used"]["instances"] for node in api.get_all("/nodes")}
        assert used == {"only": 1, "spawned-01": 1}

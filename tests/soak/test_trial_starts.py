"""Trials that start beside each other slow each other's disks and processors. Each must still come up."""

import shutil
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from fleet.trial.embedded_hosts.nodes import NAMES
from tests.support.programs.trial import running_trial

pytestmark = [pytest.mark.timeout(3 * 3600), pytest.mark.usefixtures("ceph_packages", "host_packages")]

TRIALS = 60
AT_ONCE = 3


def test_trials_with_ceph_start_beside_each_other(hosts_folder: Path) -> None:
    def host_states(number: int) -> list[str]:
        folder = hosts_folder / str(number)
        folder.mkdir()
        with running_trial(folder, "--ceph") as trial:
            nodes = trial.fleet("node list")["items"]
        waits = [line for line in (folder / "run.log").read_text().splitlines() if "still waiting" in line]
        print(f"trial {number} has started", *waits, sep="\n", flush=True)
        shutil.rmtree(folder)
        return [node["state"] for node in nodes if node["name"] in NAMES]

    with ThreadPoolExecutor(AT_ONCE) as pool:
        states = list(pool.map(host_states, range(TRIALS)))

    assert states == [["active", "active"]] * TRIALS

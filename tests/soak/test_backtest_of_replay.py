"""A back-test with unchanged settings refuses the same share of requests as the real `fleet replay` did."""

import json
import random
import subprocess
import sys
from pathlib import Path

import pytest

from fleet.trial.control_plane import LocalControlPlane

POINTS_MAX = 2
# On a much smaller trace, chance alone moves the share by 2 points.
NODES = 18
TASKS = 1350
TRACE_SECONDS = 20_000
# A node counts as at least as full as its last sample. Where vCPUs run out, a replay at full speed therefore lets one
# or two samples decide its refusals. At this speed the creates span 30 samples, below which a report warns.
SLOW = ["--speed", "11"]
SECONDS_MAX = 3000


def write_trace(folder: Path, *, gpus: bool) -> list[str]:
    """The tasks ask for more than the nodes have, and leave again."""
    nodes = ["sn,cpu_milli,memory_mib,gpu,model"]
    for number in range(NODES):
        cards = ("4,T4", "2,P100", "0,")[number % 3] if gpus else "0,"
        nodes.append(f"m{number},{8000 * (1 + number % 3)},{32768 * (1 + number % 3)},{cards}")
    draw = random.Random(7)
    tasks = ["name,cpu_milli,memory_mib,num_gpu,gpu_milli,gpu_spec,creation_time,deletion_time"]
    for number in range(TASKS):
        begin = draw.randrange(TRACE_SECONDS)
        cards = draw.choice(("1,1000,", "1,1000,P100|T4", "2,1000,T4", "0,0,", "0,0,", "0,0,")) if gpus else "0,0,"
        size = f"{draw.choice((1000, 2000, 4000, 8000))},{draw.choice((2048, 8192, 16384))}"
        tasks.append(f"t{number},{size},{cards},{begin},{begin + draw.randrange(1, 6000)}")
    files = {folder / "nodes.csv": nodes, folder / "tasks.csv": tasks}
    for file, lines in files.items():
        file.write_text("\n".join(lines) + "\n")
    return list(map(str, files))


@pytest.mark.timeout(SECONDS_MAX)
@pytest.mark.parametrize(
    ("gpus", "flags"),
    [
        pytest.param(False, ["--cpu-ratio", "1", *SLOW], id="cpus"),
        pytest.param(True, ["--strategy", "best-fit"], id="gpus"),
    ],
)
def test_unchanged_settings_refuse_the_real_share(
    tmp_path: Path, record_property, gpus: bool, flags: list[str]
) -> None:
    with LocalControlPlane(state=tmp_path / "var", log_level="warning") as plane:

        def fleet(*words: str) -> dict:
            access = ["--url", plane.url, "--key-file", str(plane.state / "admin.key"), "--json"]
            command = [sys.executable, "-m", "fleet.cli.app", *words, *access]
            return json.loads(subprocess.check_output(command, timeout=SECONDS_MAX))

        real = fleet(
            "replay", *write_trace(tmp_path, gpus=gpus), *flags, "--ram-ratio", "3", "--out", str(tmp_path / "out")
        )
        report = fleet("simulate", "--history", "1d")

    real_percent = 100 * real["refused"] / TASKS
    modelled_percent = report["variants"][0]["refused_percent"]
    record_property("summary", f"back-test: {modelled_percent:.1f} % refused; replay: {real_percent:.1f} %")
    assert (report["requests"], report["recorded"]["refused"]) == (TASKS, real["refused"])
    assert real_percent > 5
    assert abs(modelled_percent - real_percent) <= POINTS_MAX

"""The start of `sf-worker`."""

import argparse
import platform
import subprocess
import sys
import threading
from pathlib import Path
from types import SimpleNamespace

import pytest

from daemons import worker
from fleet.agent.base.api_client import NodeApiClient
from fleet.agent.snapshots.snapshot_pieces import PIECE_BYTES
from fleet.config import load_settings
from fleet.model.errors import ApiUnavailable
from fleet.services.base.daemon import DaemonContext, Notifier


def test_guests_are_thawed_before_the_api_is_asked(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    steps = []

    def unreachable(*_arguments: object) -> None:
        steps.append("ask the API")
        raise ApiUnavailable("it is down")

    monkeypatch.setattr(NodeApiClient, "call", unreachable)
    (tmp_path / "token").write_text("token")
    environ = {
        "FLEET_NODE_NAME": "n1",
        "FLEET_API_URL": "http://127.0.0.1:1",
        "FLEET_REDIS_URL": f"unix://{tmp_path}/redis.sock",
        "FLEET_NODE_TOKEN_FILE": str(tmp_path / "token"),
    }
    driver = SimpleNamespace(thaw_guests=lambda: steps.append("thaw"))
    daemon = DaemonContext(
        options=argparse.Namespace(nodes=None, all_simulated=False),
        environ=environ,
        holder="test",
        stop=threading.Event(),
        notifier=Notifier(""),
        once=True,
        prepared={"n1": driver}.get,
    )

    with pytest.raises(ApiUnavailable):
        worker.serve(load_settings(tmp_path / "config", environ), daemon)

    assert steps == ["thaw", "ask the API"]


@pytest.mark.parametrize("seconds", ["0", "0.99", "-1", "nan", "inf", "3601", "x", ""])
def test_invalid_lease_duration_is_refused(capsys: pytest.CaptureFixture[str], seconds: str) -> None:
    with pytest.raises(SystemExit) as ended:
        worker.main([f"--lease-seconds={seconds}", "--check"])

    assert ended.value.code == 2
    assert "--lease-seconds" in capsys.readouterr().err


# Like the idle threads of the worker's pool, each thread stays alive after its turn.
THREADS_IN_TURN = """
import argparse, pathlib, sys
from concurrent.futures import ThreadPoolExecutor
import psutil
from daemons import worker
from fleet.agent.snapshots.snapshot_pieces import PIECE_BYTES
from fleet.config import load_settings

def send_pieces():
    for _ in range(3):
        piece = b"x" * PIECE_BYTES
        del piece

environ = {"FLEET_DATABASE_URL": "sqlite:///unused", "FLEET_BLOBS_PATH": sys.argv[1]}
settings = load_settings(pathlib.Path(sys.argv[1], "config"), environ)
worker.prepare(settings, argparse.Namespace(nodes=None, all_simulated=True, simulated=None))
pools = [ThreadPoolExecutor(1) for _ in range(8)]
for pool in pools:
    pool.submit(send_pieces).result()
    memory = psutil.Process().memory_info()
    print(memory.rss - memory.shared)
"""


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="only glibc's allocator is tuned")
def test_memory_does_not_grow_with_each_thread_that_has_sent_a_snapshot(tmp_path: Path) -> None:
    output = subprocess.check_output([sys.executable, "-c", THREADS_IN_TURN, tmp_path], text=True)

    private_bytes = [int(line) for line in output.splitlines()]
    assert private_bytes[-1] - private_bytes[0] < 2 * PIECE_BYTES

"""The start of `sf-worker`."""

import argparse
import threading
from pathlib import Path
from types import SimpleNamespace

import pytest

from daemons import worker
from fleet.agent.api_client import NodeApiClient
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

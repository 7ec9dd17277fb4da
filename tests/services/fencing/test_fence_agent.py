"""The protocol of a fence agent."""

from contextlib import suppress

import psutil
import pytest

from fleet.config.fence_file import read_fence_file
from fleet.model.fencing.fence_devices import FenceDevice
from fleet.services.fencing import fence_agent
from fleet.services.fencing.fence_agent import AgentFailed, power_off, read_power
from tests.servers import wait_until
from tests.support.hosts.fence_agents import PASSWORD, StandInAgent

HANGS = "sleep 600 & echo $! > helper.new; mv helper.new helper; wait"


@pytest.fixture
def agent(tmp_path, monkeypatch):
    monkeypatch.setattr(fence_agent, "WATCH_SECONDS", 0.01)
    agent = StandInAgent(tmp_path, "n1")
    agent.device = read_fence_file(agent.file)["n1"]
    return agent


def keep_going():
    pass


def has_ended(pid):
    with suppress(psutil.NoSuchProcess):
        return psutil.Process(pid).status() == psutil.STATUS_ZOMBIE
    return True


def test_options_arrive_only_on_standard_input(agent, monkeypatch):
    monkeypatch.setenv("FLEET_DATABASE_URL", "mysql://ledger")
    agent.on("off", "env > environment")
    assert read_power(agent.device, keep_going) == "on"

    power_off(agent.device, keep_going)

    assert (agent.folder / "input").read_text() == f"plug=n1\npassword={PASSWORD}\naction=off\n"
    assert read_power(agent.device, keep_going) == "off"
    assert agent.calls == ["status n1", "off n1", "status n1"]
    environment = (agent.folder / "environment").read_text()
    assert PASSWORD not in environment
    assert "mysql://ledger" not in environment


def test_error_has_exit_code_and_hint_but_no_output(agent):
    agent.on("status", "echo ERROR: Connection timed out >&2; exit 1")
    with pytest.raises(AgentFailed, match=r"^action=status exited with code 1; the device did not answer$"):
        read_power(agent.device, keep_going)


def test_agent_that_has_vanished_fails(tmp_path):
    with pytest.raises(AgentFailed, match="cannot be started"):
        power_off(FenceDevice(str(tmp_path / "gone"), {}), keep_going)


@pytest.mark.parametrize("error", [AgentFailed, LookupError], ids=["time limit", "watch"])
def test_hanging_agent_is_killed_with_its_helpers(agent, monkeypatch, error):
    helper = agent.folder / "helper"
    agent.on("off", HANGS)

    def watch():
        if helper.exists() and error is LookupError:
            raise LookupError
        if helper.exists():
            monkeypatch.setattr(fence_agent.time, "monotonic", lambda: float("inf"))

    with pytest.raises(error):
        power_off(agent.device, watch)

    monkeypatch.undo()
    wait_until(lambda: has_ended(int(helper.read_text())), seconds=60, what="the helper ends")

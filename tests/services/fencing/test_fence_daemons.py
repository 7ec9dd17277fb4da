"""Fencing with real daemons and a stand-in agent."""

import json
import os
import socket
import subprocess
from contextlib import closing
from uuid import uuid4

import pytest

from fleet.ledger.nodes import outages
from fleet.ledger.records.control_plane import cluster_config
from fleet.model.access.actor import FLEET
from fleet.trial.control_plane import command_path
from tests.servers import HOST, wait_until
from tests.support.hosts.fence_agents import StandInAgent
from tests.support.ledger.fleet_setup import execute, rows
from tests.support.rigs.api_load import Api
from tests.support.rigs.rig import WAIT_SECONDS_MAX
from tests.support.rigs.sites import Outage

pytestmark = pytest.mark.system


@pytest.fixture
def site(tmp_path, mariadb_ledger_url, redis_url):
    with closing(Outage(tmp_path, mariadb_ledger_url, redis_url, node_count=4)) as site:
        cluster_config.store(site.db, "NODE_METRICS_MAX_AGE_SECONDS", "900", by=FLEET)
        yield site


@pytest.fixture
def api(site):
    with closing(Api(site)) as api:
        site.agent = StandInAgent(site.folder, "n1", "n2")
        site.url = f"http://{HOST}:{api.port}"
        site.for_reconciler = {"FLEET_FENCE_FILE": str(site.agent.file), "FLEET_API_URL": site.url}
        yield api


def test_command_checks_and_fences_and_no_secret_gets_out(site, api):
    site.start("reconciler", more=site.for_reconciler | {"FLEET_LOG_LEVEL": "debug"})

    def fleet(*words):
        login = {"FLEET_URL": site.url, "FLEET_KEY_FILE": str(site.folder / "admin.key")}
        command = [command_path("fleet"), *words]
        done = subprocess.run(command, env=os.environ | login, capture_output=True, text=True, check=False)
        return done.returncode, done.stdout + done.stderr

    assert fleet("node", "fence", "n1", "--check") == (0, "the agent works: n1 is on\n")
    code, output = fleet("--json", "node", "fence", "n1")
    assert (code, json.loads(output)["power"]) == (0, "off")
    code, output = fleet("node", "fence", "n1", "--check")
    assert (code, "check of n1 failed: the node reads as off" in output) == (1, True)

    client = api.client()
    assert client.call("POST", "/nodes/nowhere/fence").status == 404
    assert [item["state"] for item in client.call("GET", "/fencings?node=n1&limit=2").body["items"]] == [
        "failed",
        "done",
    ]
    logs = "".join(path.read_text() for path in site.folder.glob("*.log"))
    assert "fencing ended" in logs
    assert "s3cret" not in logs + str([rows(site.db, f"SELECT * FROM {table}") for table in ("events", "fencings")])


def test_device_turns_recovery_on_and_contradicts_the_operator(site, api):
    site.schedule("cordoned", "n1")  # else fleet could fence it
    execute(site.db, "UPDATE node_metrics SET sample_at = sample_at - 900000000")
    site.start("reconciler", more=site.for_reconciler)
    wait_until(lambda: cluster_config.load(site.db).auto_evacuate, seconds=WAIT_SECONDS_MAX, what="the default")
    client = api.client()

    refused = client.call("DELETE", "/nodes/n1?lost=true")

    assert (refused.status, "reads on" in refused.body["detail"]) == (409, True)
    assert client.call("DELETE", "/nodes/n3?lost=true").status == 204


@pytest.mark.parametrize("daemon", ["resources", "worker"])
def test_daemon_announces_a_clean_stop(site, daemon):
    address = f"fleet-test-{uuid4()}"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(f"\0{address}")
        systemd.settimeout(WAIT_SECONDS_MAX)
        process = site.start(daemon, more={"FLEET_NODE_NAME": "n1", "NOTIFY_SOCKET": f"@{address}"})
        assert systemd.recv(1000) == b"READY=1"
    assert site.count("nodes WHERE stopped_at IS NOT NULL") == 0

    process.terminate()

    assert process.wait(WAIT_SECONDS_MAX) == 0
    execute(site.db, "UPDATE nodes SET state = 'missing'")
    assert [outage.name for outage in outages.read(site.db).outages if outage.has_announced_stop] == ["n1"]

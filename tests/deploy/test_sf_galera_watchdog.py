"""How sf-galera-watchdog reports a kill, on a simulated clock. tests/soak/test_galera_watchdog.py has real stalls."""

import runpy
import signal
import subprocess
from contextlib import closing, contextmanager

import pytest
from sqlalchemy import make_url

from fleet.ledger.db import replication
from tests.deploy.roots import PLAYBOOKS
from tests.support.databases.galera import GaleraCluster

pytestmark = pytest.mark.system

tool = runpy.run_path(str(PLAYBOOKS / "roles/sf_mariadb/files/sf-galera-watchdog"))
STALL_SECONDS = tool["STALL_SECONDS"]
HEALTHY = {
    "wsrep_cluster_status": "Primary",
    "wsrep_local_state_comment": "Synced",
    "wsrep_flow_control_requested": "false",
} | dict.fromkeys(tool["PROGRESS"], "0")


class Connection(tool["Connection"]):
    """Its queries reach a real member. Its status and its process are those that the test sets."""

    def __init__(self, session, pid=None):
        self.session = session
        ((address,),) = self.query("SELECT @@wsrep_node_incoming_address")
        self.shown = HEALTHY | {"wsrep_incoming_addresses": address}
        self.pid = pid

    def query(self, statement):
        with self.session.cursor() as cursor:
            cursor.execute(statement)
            return [list(map(str, row)) for row in cursor.fetchall()]

    def status(self):
        return self.shown

    def server_pid(self):
        return self.pid


@contextmanager
def session_on_lone_member():
    with closing(GaleraCluster().members[0]) as member:
        member.start_with("--wsrep-new-cluster")
        with member.connect(seconds=60) as session:
            yield session, make_url(member.url("mysql"))


def test_fleet_sees_a_kill_for_a_day_although_the_member_is_back_at_once(monkeypatch):
    monkeypatch.setattr(tool["DiskProbe"], "hangs", lambda _probe: False)
    monkeypatch.setattr(replication, "_TIMEOUTS", dict.fromkeys(replication._TIMEOUTS, 60))
    now = 0.0
    with (
        session_on_lone_member() as (session, url),
        subprocess.Popen(["cat"], stdin=subprocess.PIPE) as stalled,
        subprocess.Popen(["cat"], stdin=subprocess.PIPE) as restarted,
    ):
        own = Connection(session, stalled.pid)
        others = [Connection(session), Connection(session)]
        watchdog = tool["Watchdog"](own, others, STALL_SECONDS, clock=lambda: now)

        def is_reported():
            watchdog.turn()
            (member,) = replication.read([url]).values()
            return member.was_killed

        assert not is_reported()
        own.shown["wsrep_flow_control_requested"] = "true"
        assert not is_reported()
        now += STALL_SECONDS
        watchdog.turn()
        assert stalled.wait(60) == -signal.SIGKILL

        own.pid = restarted.pid
        own.shown["wsrep_flow_control_requested"] = "false"
        assert is_reported()
        own.query("SELECT RELEASE_ALL_LOCKS()")  # as a further restart of the server would
        now += tool["REPORT_SECONDS"] - 1
        assert is_reported()
        now += 1
        assert not is_reported()

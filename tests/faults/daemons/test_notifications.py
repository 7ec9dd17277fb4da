"""Real reconcilers tell a real webhook, across the death of the leader and of the database."""

import json
import time
from contextlib import closing

import pytest

from fleet.ledger.db.statements import Sql
from fleet.ledger.records.control_plane import conditions, leases, outbox, reconcilers
from fleet.model.access.actor import FLEET
from fleet.services.notifications import outage_watch, target_tests
from tests.servers import wait_until
from tests.support.ledger.fleet_setup import rows
from tests.support.rigs.rig import WAIT_SECONDS_MAX, Rig
from tests.support.services.receivers import SECRET, webhook_server

pytestmark = pytest.mark.system

BREAK_DISK = Sql("UPDATE nodes SET state = 'error' WHERE name = 'n1'")
MAKE_RIPE = Sql("UPDATE conditions SET counts_from = counts_from - 30000000")


@pytest.fixture
def webhook():
    with webhook_server() as webhook:
        yield webhook


def start(rig, host, lines, **more):
    (rig.folder / host).write_text("\n".join(lines))
    settings = {"FLEET_NODE_NAME": host, "FLEET_NOTIFY_FILE": str(rig.folder / host), "FLEET_LOG_LEVEL": "debug"}
    return rig.start("reconciler", more=settings | more)


def wait(condition, what):
    wait_until(condition, seconds=WAIT_SECONDS_MAX, what=what)


def test_next_leader_delivers_what_the_killed_leader_has_queued(tmp_path, mariadb_ledger_url, redis_url, webhook):
    with (
        closing(Rig(tmp_path, mariadb_ledger_url, redis_url)) as rig,
        webhook_server() as monitor,
        webhook_server() as stuck,
    ):
        stuck.trickles = True
        beat = f"http://{monitor.address}/{SECRET}"
        rig.db.unit(BREAK_DISK.run)
        dying = {"FLEET_FAULTS": "reconciler_before_notification:kill", "FLEET_FAULT_DIR": str(rig.markers)}
        first = start(rig, "c1", [webhook.url], FLEET_NOTIFY_HEARTBEAT_URL=f"{beat}/c1", **dying)
        wait(lambda: leases.holder_of(rig.db, reconcilers.LEASE_NAME), "a leader")
        lines = [webhook.url, stuck.url, f"nosuch://{SECRET}"]
        second = start(rig, "c2", lines, FLEET_NOTIFY_HEARTBEAT_URL=f"{beat}/c2")
        wait(lambda: monitor.requests and "node_in_error:n1" in conditions.histories(rig.db), "the condition")
        assert [path for path, _ in monitor.requests] == [f"/{SECRET}/c1"]
        rig.db.unit(MAKE_RIPE.run)

        rig.wait_for_kill(first, "reconciler_before_notification")
        assert webhook.requests == []
        assert len(outbox.undelivered(rig.db)) == 1

        wait(lambda: webhook.accepted and "json-1" not in outbox.by_queue(rig.db), "the delivery")
        assert "critical: Node n1 cannot write to its disk" in webhook.titles[0]
        wait(lambda: monitor.requests[-1][0].endswith("/c2"), "the heartbeat of the next leader")
        wait(lambda: "notify_file_invalid:c2" in conditions.histories(rig.db), "the condition of the bad line")

        wait(lambda: stuck.requests, "the open troubles, for the target that only the next leader has")

        target_tests.start(rig.db, "t1", by=FLEET)
        wait(lambda: len(stuck.requests) > 1 and "[fleet] test from c2" in webhook.titles, "the test")
        second.terminate()
        assert second.wait(20) == 0  # a send may take 45 s
        assert stuck.hung_up.wait(WAIT_SECONDS_MAX)
        stored = [rows(rig.db, f"SELECT * FROM {table}") for table in ("conditions", "notifications", "summaries")]
        assert SECRET not in rig.logs() + str(stored)
        assert "Traceback" not in rig.logs()


def test_reconciler_that_starts_without_a_database_says_so(tmp_path, own_mariadb, redis_url, webhook):
    with closing(Rig(tmp_path, own_mariadb.url(own_mariadb.create_database()), redis_url)) as rig:
        own_mariadb.kill()
        state_file = tmp_path / "database-outage.json"
        first = start(rig, "c1", [webhook.url], STATE_DIRECTORY=str(tmp_path))
        wait(state_file.exists, "the start of the outage")
        first.kill()
        first.wait()
        state = json.loads(state_file.read_text())
        state["outage"]["began_monotonic"] = time.monotonic() - outage_watch.LASTING_SECONDS
        state_file.write_text(json.dumps(state))

        start(rig, "c1", [webhook.url], STATE_DIRECTORY=str(tmp_path))
        wait(lambda: webhook.accepted, "the alarm")
        own_mariadb.start()
        wait(lambda: len(webhook.accepted) > 1, "the all-clear")

        assert webhook.titles == ["[fleet] critical: c1 has no database", "[fleet] resolved: c1 has its database again"]

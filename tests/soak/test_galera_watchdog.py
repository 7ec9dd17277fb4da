"""sf-galera-watchdog beside real members on loopback. A hanging disk is a frozen file system on a loop device."""

import contextlib
import os
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest

from fleet.ledger.db import replication
from fleet.ledger.db.database import Database
from fleet.ledger.db.database_servers import urls_of
from fleet.ledger.db.migrate import migrate
from fleet.ledger.records.access import namespaces
from fleet.model.errors import DatabaseUnavailable
from tests.deploy.hanging_disk import Disk, loop_device
from tests.deploy.images import run
from tests.deploy.roots import PLAYBOOKS
from tests.provision import cannot_run
from tests.servers import wait_until
from tests.support.databases.galera import GaleraCluster

SCRIPT = PLAYBOOKS / "roles/sf_mariadb/files/sf-galera-watchdog"
SHORT_SECONDS = 3


@pytest.fixture(scope="module")
def cluster():
    with GaleraCluster() as started:
        yield started


@pytest.fixture
def name(cluster):
    made = cluster.create_database()
    cluster.members[0].sql("CREATE TABLE notes (id INT AUTO_INCREMENT PRIMARY KEY)", database=made)
    cluster.wait_until_whole()
    return made


@contextlib.contextmanager
def watched(cluster, *options):
    with ExitStack() as stack:
        for member in cluster.members:
            login = member.folder / "login.cnf"
            login.write_text(f"[client]\nuser = root\nsocket = {member.socket}\n")
            others = [other.address for other in cluster.members if other is not member]
            process = subprocess.Popen([SCRIPT, *others, f"--login={login}", f"--own-login={login}", *options])
            stack.callback(process.wait)
            stack.callback(process.kill)
        idle = "SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE COMMAND = 'Sleep' AND USER = 'root'"
        wait_until(lambda: all(one.sql(idle)[0][0] >= 3 for one in cluster.members), seconds=60, what="watchdogs")
        yield


def watched_closely(cluster):
    return watched(cluster, f"--stall-seconds={SHORT_SECONDS}")


@contextlib.contextmanager
def own_disk(cluster, member, tmp_path):
    if os.geteuid() != 0:
        cannot_run("only root can mount a loop device")
    copy = tmp_path / member.node_name
    with loop_device(copy.with_suffix(".img")) as device:
        member.stop()
        run("mv", member.data, copy)
        member.data.mkdir()
        run("mount", device, member.data)
        try:
            (member.data / "lost+found").rmdir()
            run("cp", "-aT", copy, member.data)
            cluster.rejoin(member)
            yield Disk(member.data, device)
        finally:
            member.stop()
            run("rm", "-r", copy)
            run("cp", "-aT", member.data, copy)
            run("umount", "--lazy", member.data)
            run("cp", "-aT", copy, member.data)
    cluster.rejoin(member)


@contextlib.contextmanager
def locked(member, name):
    with contextlib.suppress(OSError), member.connect(name) as connection:
        connection.query("LOCK TABLES notes WRITE")
        yield


def insert(member, name, rows):
    member.sql(*["INSERT INTO notes VALUES ()"] * rows, database=name)


def wait_for_pause(member):
    wait_until(lambda: member.status().get("wsrep_flow_control_requested") == "true", seconds=60, what="a pause")


def assert_all_survive(cluster):
    time.sleep(3 * SHORT_SECONDS)  # no event shows that a watchdog holds back
    assert all(member.running for member in cluster.members)


def test_member_that_applies_nothing_is_killed_and_reported(cluster, name):
    writer, stalled, third = cluster.members

    def reported():
        members = replication.members_of(replication.read(urls_of(cluster.url(name))))
        return [address for address, member in members.items() if member.was_killed]

    with watched_closely(cluster):
        with locked(stalled, name):
            insert(writer, name, 200)
        assert [writer.running, stalled.running, third.running] == [True, False, True]
        cluster.rejoin(stalled)
        wait_until(lambda: reported() == [stalled.address], seconds=60, what="the report")
    assert stalled.sql("SELECT COUNT(*) FROM notes", database=name) == ((200,),)


def test_two_stalled_members_stay(cluster, name):
    writer, second, third = cluster.members
    with ThreadPoolExecutor() as pool, ExitStack() as locks:
        locks.enter_context(locked(second, name))
        locks.enter_context(locked(third, name))
        writing = pool.submit(insert, writer, name, 200)
        wait_for_pause(second)
        with watched_closely(cluster):
            assert_all_survive(cluster)
    writing.result()


def test_stalled_member_stays_while_another_is_a_donor(cluster, name):
    writer, stalled, donor = cluster.members
    donor.sql("SET GLOBAL wsrep_desync = ON")
    with ThreadPoolExecutor() as pool, locked(stalled, name), locked(donor, name), watched_closely(cluster):
        writing = pool.submit(insert, writer, name, 200)
        wait_for_pause(stalled)
        assert_all_survive(cluster)
    writing.result()
    donor.sql("SET GLOBAL wsrep_desync = OFF")


def test_slow_schema_change_is_no_stall(cluster, name):
    """One member has rows of its own, so the others have long ended the change."""
    writer, slow, _ = cluster.members
    writer.sql("CREATE TABLE slow (id INT PRIMARY KEY)", database=name)
    cluster.wait_until_whole()
    slow.sql("SET wsrep_on = OFF", "INSERT INTO slow VALUES (1)", database=name)
    # One slow row, so that the member shows no progress meanwhile.
    check = " AND ".join(["SHA2(REPEAT(id, 16000000), 512) <> ''"] * 150)
    with ThreadPoolExecutor() as pool, watched_closely(cluster):
        writer.sql(f"ALTER TABLE slow ADD CHECK ({check})", database=name)
        writing = pool.submit(insert, writer, name, 200)
        wait_for_pause(slow)
        writing.result()
    assert slow.running


def test_flow_control_under_load_is_no_stall(cluster, name):
    writer, slow, _ = cluster.members
    stop = threading.Event()

    def write():
        while not stop.is_set():
            insert(writer, name, 10)

    with ThreadPoolExecutor() as pool, watched(cluster, f"--stall-seconds={2 * SHORT_SECONDS}"):
        writing = pool.submit(write)
        try:
            for _ in range(15):
                with locked(slow, name):
                    wait_for_pause(slow)
                    time.sleep(1)  # the length of the pause, which is shorter than a stall
        finally:
            stop.set()
        writing.result()
    assert slow.running


@pytest.mark.timeout(600)
@pytest.mark.parametrize("is_writer", [True, False])
def test_ledger_takes_writes_within_a_minute_of_a_hanging_disk(cluster, tmp_path, is_writer):
    sick, *healthy = cluster.members
    ledger = cluster.create_database()
    order = cluster.members if is_writer else cluster.members[::-1]
    with own_disk(cluster, sick, tmp_path) as disk, closing(Database(cluster.url(ledger, order))) as db:
        migrate(db)
        assert (cluster.writer(ledger) is sick) == is_writer
        with watched(cluster), disk.hanging():
            began = time.monotonic()
            written = 0
            while written < 200 and time.monotonic() - began < 60:
                with contextlib.suppress(DatabaseUnavailable):
                    namespaces.ensure(db, f"n{written}")
                    written += 1
            print(f"200 writes took {time.monotonic() - began:.0f} s")
            assert written == 200
            wait_until(lambda: healthy[0].status()["wsrep_cluster_size"] == "2", seconds=60, what="it has left")
        wait_until(lambda: not sick.running, seconds=60, what="its end")
        cluster.rejoin(sick)
        assert sick.sql("SELECT COUNT(*) FROM namespaces WHERE name LIKE 'n%'", database=ledger) == ((200,),)


@pytest.mark.timeout(600)
def test_two_members_with_hanging_disks_stay(cluster, tmp_path):
    first, second, _ = cluster.members
    with own_disk(cluster, first, tmp_path) as one, own_disk(cluster, second, tmp_path) as other:
        with watched_closely(cluster), one.hanging(), other.hanging():
            time.sleep(3 * SHORT_SECONDS)  # no event shows that the watchdogs hold back
            sizes = [member.status().get("wsrep_cluster_size") for member in cluster.members]
        for member in cluster.members:
            if not member.running:  # the other disk has thawed first
                cluster.rejoin(member)
    assert sizes == ["3", "3", "3"]

"""The ledger on a real Galera cluster: one writer, its changes, and what must not happen meanwhile."""

import json
import subprocess
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from datetime import UTC, datetime
from pathlib import Path
from uuid import uuid4

import pytest
from sqlalchemy import event

from fleet.ledger.backup import dump
from fleet.ledger.checks.verify import verify
from fleet.ledger.db import database_servers, migrate, writer
from fleet.ledger.db.database import Database
from fleet.ledger.db.handover import hand_over
from fleet.ledger.db.schema import metadata
from fleet.ledger.db.statements import Batch, Sql
from fleet.ledger.nodes import node_tokens
from fleet.ledger.records.access import namespace_keys
from fleet.ledger.records.control_plane import leases
from fleet.model.errors import DatabaseUnavailable, FleetError
from fleet.services.access.admin_key import ensure_admin_key
from fleet.services.access.authentication import token_secret
from fleet.services.audit import backups
from tests.provision import MARIADB_DUMP, required
from tests.servers import free_port, wait_until
from tests.support.databases.galera import GaleraCluster
from tests.support.databases.reflected_schema import reflected
from tests.support.ledger.fleet_setup import execute
from tests.support.ledger.upgrades import LAST_FORMAT, upgrade_site
from tests.support.scale.sizes import sized
from tests.support.services import placement_setup

pytestmark = pytest.mark.system

PORT = Sql("SELECT @@port")
ADD = Sql("INSERT INTO written VALUES (:name, :part, @@port)")
LOCK = Sql("SELECT 1 FROM written WHERE name = :name FOR UPDATE")
WRITTEN = Sql("SELECT name, port FROM written")
EPOCH = Sql("SELECT MAX(epoch) FROM writer_slots")


@pytest.fixture(scope="module")
def cluster():
    with GaleraCluster() as started:
        yield started


@pytest.fixture
def name(cluster):
    """A database without a ledger, since the writer needs none."""
    made = cluster.create_database()
    table = "CREATE TABLE written (name CHAR(32), part INT, port INT, PRIMARY KEY (name, part))"
    cluster.members[0].sql(table, database=made)
    return made


@pytest.fixture
def connect(cluster, name):
    """Open the database as another process would, with these members in its URL."""
    with ExitStack() as stack:
        yield lambda *members, **more: stack.enter_context(closing(Database(cluster.url(name, members, **more))))


@pytest.fixture(scope="module")
def ledger(cluster):
    """Migrated by two processes at once, which begin at different members."""
    made = cluster.create_database()
    databases = [Database(cluster.url(made, members)) for members in (cluster.members, cluster.members[::-1])]
    with ThreadPoolExecutor() as threads:
        list(threads.map(migrate.migrate, databases))
    yield databases[0]
    for database in databases:
        database.close()


def write(db):
    """Write two rows in one batch, and return their name."""
    name = uuid4().hex

    def work(conn):
        batch = Batch(conn)
        for part in range(2):
            ADD.into(batch, name=name, part=part)
        batch.send()
        return name

    return db.unit_once(work, lambda conn, _: LOCK.first(conn, name=name))


def can_write(db):
    with suppress(DatabaseUnavailable):
        return bool(write(db))
    return False


@contextmanager
def writing(*databases):
    """Write in one thread for each database. Yield the acknowledged names and the errors."""
    over = threading.Event()
    names = []
    errors = []

    def run(db):
        while not over.wait(0.002):
            try:
                names.append(write(db))
            except DatabaseUnavailable as error:
                errors.append(error)

    with ThreadPoolExecutor(len(databases)) as threads:
        runs = [threads.submit(run, db) for db in databases]
        try:
            yield names, errors
        finally:
            over.set()
            for one in runs:
                one.result()


def wait_for_more(names, seconds=60):
    wanted = len(names) + 10
    wait_until(lambda: len(names) >= wanted, seconds=seconds, what="further writes")


def assert_stored_whole(db, names):
    parts = Counter(row["name"] for row in db.unit(WRITTEN.all))
    assert set(names) <= set(parts)
    assert set(parts.values()) == {2}


@contextmanager
def setting(member, variable, value):
    ((before,),) = member.sql(f"SELECT @@global.{variable}")
    member.sql(f"SET GLOBAL {variable} = {value}")
    try:
        yield
    finally:
        member.sql(f"SET GLOBAL {variable} = {before}")


def make_silent(cluster, name):
    cluster.members[0].sql("UPDATE writer_slots SET stamped_at = stamped_at - 60000000", database=name)


def test_processes_with_different_orders_share_one_writer(cluster, connect):
    members = cluster.members
    databases = [connect(*members[first:], *members[:first]) for first in range(3)]
    with ThreadPoolExecutor() as threads:
        list(threads.map(write, databases))

    assert len({db.unit(PORT.scalar) for db in databases} | {PORT.scalar(db) for db in databases}) == 1


@pytest.mark.parametrize("commits_in_batch", [False, True])
def test_transaction_of_deposed_writer_is_repeated_on_new_one(cluster, connect, commits_in_batch):
    first, second, _ = cluster.members
    db = connect()
    ports = []

    def work(conn):
        ports.append(PORT.scalar(conn))
        ADD.run(conn, name="a", part=0)
        PORT.scalar(connect(second))  # one address takes over
        cluster.wait_until_whole()
        if commits_in_batch:
            assert Batch(conn).commit() == []

    db.unit(work)

    assert ports == [first.port, second.port]
    assert WRITTEN.all(db) == [{"name": "a", "port": second.port}]


def test_transaction_does_not_outlast_another_term_in_between(cluster, connect):
    first, second, _ = cluster.members
    epochs = []

    def work(conn):
        epochs.append(EPOCH.scalar(conn))
        if len(epochs) == 1:
            write(connect(second))
            write(connect(first))

    connect().unit(work)

    assert epochs == [1, 3]


def test_first_writer_stays_although_a_rival_found_no_rows_to_lock(cluster, connect, monkeypatch):
    first = connect(*cluster.members)
    rival = connect(*reversed(cluster.members))
    query = writer._query

    def overtaken(connection, statement, *values):
        rows = query(connection, statement, *values)
        if statement == writer._LOCK:
            monkeypatch.setattr(writer, "_query", query)
            write(first)
            cluster.members[-1].sql(f"SET STATEMENT {writer.SYNC_WAIT} FOR SELECT 1")
        return rows

    monkeypatch.setattr(writer, "_query", overtaken)

    assert rival.unit(PORT.scalar) == cluster.members[0].port


def test_deleted_slots_are_restored_before_next_commit(cluster, connect, name):
    db = connect()
    write(db)
    cluster.members[0].sql("DELETE FROM writer_slots", database=name)
    write(db)

    assert Sql("SELECT COUNT(*) AS slots, SUM(stamps) AS stamps FROM writer_slots").one(db) == {
        "slots": writer.SLOTS,
        "stamps": 1,
    }


def test_check_under_lock_holds_while_two_members_fight_for_the_role(cluster, connect, name):
    cluster.members[0].sql("INSERT INTO written VALUES ('lock', 0, 0)", database=name)
    count = Sql("SELECT COUNT(*) FROM written")
    terms = sized(12, soak=120)

    def take_next_number(conn):
        LOCK.first(conn, name="lock")
        ADD.run(conn, name=uuid4().hex, part=count.scalar(conn))
        return EPOCH.scalar(conn)

    def run(db):
        writes_by_epoch = Counter()
        for _ in range(100 * terms):
            with suppress(DatabaseUnavailable):
                epoch = db.unit(take_next_number)
                if epoch >= terms:
                    return
                writes_by_epoch[epoch] += 1
                # A takeover loses against each commit of the writer, so the pauses grow until a takeover fits in.
                time.sleep(0.005 * writes_by_epoch[epoch])

    with ThreadPoolExecutor() as threads:
        list(threads.map(run, [connect(member) for member in cluster.members[:2] * 2]))

    numbers = Sql("SELECT part FROM written ORDER BY part").scalars(connect())
    assert numbers == list(range(len(numbers)))
    assert EPOCH.scalar(connect()) >= terms


def test_schema_changes_abort_only_whole_transactions(cluster, connect, name):
    db = connect()
    with writing(db, db, db, db) as (names, _):
        for number in range(sized(20, soak=500)):
            wait_for_more(names)
            cluster.members[number % 2].sql(f"ALTER TABLE written COMMENT '{number}'", database=name)

    assert_stored_whole(db, names)


def test_handover_under_load_fails_no_write(cluster, connect):
    db = connect()
    write(db)
    with writing(db, db, connect(*cluster.members[::-1])) as (names, errors):
        for _ in range(sized(3, soak=50)):
            before, after = hand_over(connect())
            assert before != after
            wait_for_more(names)

    assert errors == []
    assert_stored_whole(db, names)


def test_process_that_only_reads_follows_handover(cluster, connect):
    reader = connect()
    assert PORT.scalar(reader) == cluster.members[0].port
    hand_over(connect())

    wait_until(lambda: PORT.scalar(reader) == cluster.members[1].port, seconds=10, what="reads on the new writer")


def test_command_hands_over_only_from_named_host(cluster, name, tmp_path):
    first, second, _ = cluster.members
    config = tmp_path / "config"
    config.write_text(f"DATABASE_URL={cluster.url(name)}\n")

    def run(host):
        fleet = Path(sys.executable).with_name("fleet")
        command = [fleet, "--json", "ctl", "hand-over-writer", "--from", host, "--config", config]
        return json.loads(subprocess.check_output(command, timeout=60))

    assert run(second.address) == {"before": first.address, "after": first.address}
    assert run(first.node_name) == {"before": first.address, "after": second.address}


def test_handover_needs_another_member_that_can_write(cluster, connect, maria):
    first, second, third = cluster.members
    with setting(second, "read_only", 1), setting(third, "wsrep_desync", 1):
        wait_until(lambda: third.status()["wsrep_local_state_comment"] != "Synced", seconds=30, what="desync")
        with pytest.raises(FleetError, match="no other member"):
            hand_over(connect())
    with pytest.raises(FleetError, match="one address"):
        hand_over(connect(first))
    with pytest.raises(FleetError, match="not a Galera cluster"):
        hand_over(maria)


def test_connection_limit_does_not_move_writer(cluster, connect, name):
    first = cluster.members[0]
    first.sql("CREATE USER limited WITH MAX_USER_CONNECTIONS 1", f"GRANT ALL ON {name}.* TO limited")
    write(connect(user="limited"))
    make_silent(cluster, name)
    cluster.wait_until_whole()

    with pytest.raises(DatabaseUnavailable, match="max_user_connections"):
        write(connect(user="limited"))
    assert cluster.writer(name) is first
    sessions = "SELECT id FROM information_schema.processlist WHERE user = 'limited'"
    wait_until(lambda: not cluster.members[1].sql(sessions), seconds=10, what="closed connections")


def test_unreachable_writer_stays_while_it_serves_others(cluster, connect, name):
    first, second, _ = cluster.members
    write(connect())
    with closing(Database(cluster.url(name).replace(first.address, f"127.0.0.1:{free_port()}"))) as db:
        assert not can_write(db)
        make_silent(cluster, name)
        assert db.unit(PORT.scalar) == second.port


def test_silence_of_a_writer_whose_clock_was_ahead_counts_from_its_first_sight(cluster, connect, name, monkeypatch):
    first, second, _ = cluster.members
    write(connect())
    first.sql("UPDATE writer_slots SET stamped_at = stamped_at + 3600000000", database=name)
    monkeypatch.setattr(writer, "SILENT_SECONDS", 0)
    with closing(Database(cluster.url(name).replace(first.address, f"127.0.0.1:{free_port()}"))) as db:
        wait_until(lambda: can_write(db), seconds=30, what="a write")
        assert db.unit(PORT.scalar) == second.port


def test_member_that_rejects_queries_loses_role(cluster, connect, name):
    first, second, _ = cluster.members
    db = connect()
    write(db)
    make_silent(cluster, name)
    with first.connect() as admin:
        admin.query("SET GLOBAL wsrep_reject_queries = ALL")
        try:
            wait_until(lambda: can_write(db), seconds=30, what="a write")
        finally:
            admin.query("SET GLOBAL wsrep_reject_queries = NONE")

    assert cluster.writer(name) is second


def test_account_without_the_table_is_told_what_to_do(cluster, connect, name):
    cluster.members[0].sql("CREATE USER daemon", f"GRANT SELECT, INSERT, UPDATE ON {name}.* TO daemon")
    cluster.wait_until_whole()
    db = connect(user="daemon")
    with pytest.raises(DatabaseUnavailable, match="migrate-db"):
        write(db)
    write(connect())

    assert connect(cluster.members[1], user="daemon").unit(PORT.scalar) == cluster.members[1].port


def test_migrated_schema_is_that_of_single_server(ledger, maria):
    assert reflected(ledger) == reflected(maria)
    assert all(table.primary_key.columns for table in metadata.tables.values()), "Galera needs primary keys"


@pytest.mark.parametrize("right", ["lease", "key", "bare key", "node token"])
def test_member_that_is_behind_confirms_no_right(cluster, ledger, monkeypatch, right):
    monkeypatch.setattr(database_servers, "ANSWER_TIMEOUT_SECONDS", 2)
    monkeypatch.setattr(database_servers.Servers, "_confirm_term", lambda *_: None)
    name = ledger.url.database
    lease = leases.acquire(ledger, right, "test", 600)
    behind = cluster.writer(name)
    other = next(member for member in cluster.members if member is not behind)

    def check_lease(db):
        with db.read() as conn:
            leases.check(conn, lease)

    check = {
        "lease": check_lease,
        "key": lambda db: namespace_keys.credentials(db, "system", "key"),
        "bare key": lambda db: namespace_keys.credential_with_hash(db, "system", "hash"),
        "node token": lambda db: node_tokens.verify(db, "n1", "hash"),
    }[right]
    with closing(Database(cluster.url(name))) as db, behind.connect() as blocker:
        check(db)
        blocker.query("FLUSH TABLES WITH READ LOCK")
        other.sql("UPDATE leases SET generation = generation + 1", database=name)
        assert leases._LEADERS.number.scalar(db, name=right) == lease.number
        with pytest.raises(DatabaseUnavailable):
            check(db)
    cluster.wait_until_whole()


def test_backup_loads_after_writer_has_changed(cluster, ledger, tmp_path):
    required(MARIADB_DUMP)
    key_file = tmp_path / "admin.key"
    ensure_admin_key(ledger, key_file, "c1")
    token_secret(ledger, "")
    ctx = placement_setup.context(ledger)
    placement_setup.node(ledger, ctx, "n1")
    placement_setup.created(ctx)
    archive = backups.take(ledger, tmp_path, admin_key_file=key_file, host="c1", now=datetime.now(UTC), keep=1)
    hand_over(ledger)
    placement_setup.created(ctx)

    backups.load(ledger, archive, key_file)
    placement_setup.created(ctx)

    cluster.wait_until_whole()
    for member in cluster.members:
        assert member.sql("SELECT COUNT(*) FROM instances", database=ledger.url.database) == ((2,),)
    assert not verify(ledger).differences


def test_upgrade_is_rolled_back_after_writer_has_changed(cluster, tmp_path, monkeypatch, capsys):
    with upgrade_site(cluster.url(cluster.create_database()), tmp_path, monkeypatch, capsys) as site:
        migrate.run_alembic(site.db, LAST_FORMAT)
        execute(site.db, "INSERT INTO namespaces (name, created_at) VALUES ('system', 1)")
        before = site.contents()
        backup = site.upgrade()
        hand_over(site.db)

        assert site.roll_back(backup)["is_unchanged"]

        cluster.wait_until_whole()
        assert site.contents() == before
        assert not site.roll_back(backup)["is_loaded_now"]


def take_over(cluster, name):
    """A URL with one member makes it the writer, as a proxy does."""
    former = cluster.writer(name)
    other = next(member for member in cluster.members if member is not former)
    with closing(Database(cluster.url(name, [other]))) as db:
        db.unit(PORT.scalar)


def test_migration_lock_is_taken_on_the_new_writer(cluster, connect, name, monkeypatch):
    monkeypatch.setattr(database_servers.Servers, "_confirm_term", lambda *_: None)
    db = connect()
    assert db.is_galera()  # leaves a connection to the old writer in the pool
    take_over(cluster, name)

    with migrate.migration_lock(db):
        monkeypatch.setattr(migrate, "LOCK_TRIES_MAX", 1)
        with pytest.raises(DatabaseUnavailable, match="is migrating"), migrate.migration_lock(connect()):
            pass


def test_migration_stops_when_the_writer_changes(cluster, connect, name):
    db = connect()
    changes = []

    @event.listens_for(db.migration_engine, "after_cursor_execute")
    def change_writer(_conn, _cursor, statement, _parameters, context, _many):
        if context.isddl:
            changes.append(statement)
            if len(changes) == 3:
                take_over(cluster, name)

    with pytest.raises(DatabaseUnavailable, match="has become the writer"):
        migrate.migrate(db)
    assert len(changes) == 3

    migrate.migrate(db)
    assert migrate.current(db) == migrate.head()


def test_backup_that_lost_its_lock_keeps_no_archive(cluster, ledger, tmp_path, monkeypatch):
    key_file = tmp_path / "admin.key"
    ensure_admin_key(ledger, key_file, "c2")
    monkeypatch.setattr(dump, "write", lambda *_: take_over(cluster, ledger.url.database))

    with pytest.raises(DatabaseUnavailable, match="has become the writer"):
        backups.take(ledger, tmp_path / "out", admin_key_file=key_file, host="c2", now=datetime.now(UTC), keep=1)

    assert list((tmp_path / "out").iterdir()) == []


@pytest.mark.parametrize("fault", ["kill", "pause", "isolate", "stop"])
def test_writes_go_on_without_writer_which_returns_as_plain_member(cluster, connect, name, fault):
    """A paused server answers nothing and closes nothing, like a host without power."""
    first = cluster.members[0]
    db = connect()
    write(db)
    with writing(db, db, db, connect(*cluster.members[::-1])) as (names, _):
        wait_for_more(names)
        getattr(first, fault)()
        try:
            wait_for_more(names, seconds=30)
        finally:
            cluster.rejoin(first)

    assert connect().unit(PORT.scalar) != first.port
    assert_stored_whole(db, names)


def test_member_that_runs_without_galera_is_skipped(cluster, connect):
    first, second, _ = cluster.members
    first.stop()
    first.start_with("--wsrep-provider=none")
    try:
        assert connect().unit(PORT.scalar) == second.port
    finally:
        first.stop()
        cluster.rejoin(first)

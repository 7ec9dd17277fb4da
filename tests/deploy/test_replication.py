"""Semi-synchronous replication with the settings and accounts of the role sf_mariadb, on private servers."""

import json
from contextlib import ExitStack, closing
from hashlib import sha256
from pathlib import Path

import pymysql
import pytest
import yaml

from fleet.ledger.db.database import Database
from fleet.model.errors import DatabaseUnavailable
from tests.deploy.roots import PLAYBOOKS, playbook
from tests.servers import HOST, wait_until
from tests.soak.runbooks import mariadb_of_role, shell, sql

pytestmark = pytest.mark.system

ROLE = PLAYBOOKS / "roles/sf_mariadb"
SEED = "n" * 64
MAX_CONNECTIONS = 50
LOCAL = {"ansible_connection": "local", "ansible_python_interpreter": "{{ ansible_playbook_python }}"}
WRITERS = ("api", "reconciler", "schema")
WAIT_SECONDS = 60


def password(account):
    return sha256(sha256(f"{SEED}:mariadb/{account}".encode()).hexdigest().encode()).hexdigest()


@pytest.fixture
def accounts_sql(tmp_path):
    """The role's statements, without TLS."""
    groups = {"mariadb": {"hosts": {"db": LOCAL}}, "redis": {"hosts": {"db": {}}}, "control": {"hosts": {"c1": {}}}}
    (tmp_path / "hosts.yml").write_text(yaml.safe_dump(groups))
    (tmp_path / "accounts.seed").write_text(SEED)
    size = f"--extra-vars=sf_mariadb_max_connections={MAX_CONNECTIONS}"
    run = playbook(Path(__file__).with_name("accounts.yml"), tmp_path / "hosts.yml", "--limit=db", size)
    assert run.returncode == 0, run.output
    return json.loads((tmp_path / "rendered.json").read_text())["accounts"].replace("REQUIRE SSL", "")


@pytest.fixture
def servers(accounts_sql):
    with ExitStack() as stack:
        primary = stack.enter_context(mariadb_of_role(1, f"--max-connections={MAX_CONNECTIONS}"))
        replica = stack.enter_context(mariadb_of_role(2, f"--max-connections={MAX_CONNECTIONS}"))
        (primary.folder / "accounts.sql").write_text(accounts_sql)
        shell(primary, "mariadb < accounts.sql")
        grants = [f"GRANT INSERT ON fleet.* TO sf_{account}" for account in WRITERS]
        sql(primary, "SET sql_log_bin = 0", "GRANT REPLICATION SLAVE ON *.* TO sf_replication", *grants)
        sql(primary, "CREATE DATABASE fleet", "CREATE TABLE fleet.writes (id SERIAL)")
        sql(
            replica,
            f"CHANGE MASTER TO MASTER_HOST = '{HOST}', MASTER_PORT = {primary.port}, MASTER_USER = 'sf_replication', "
            f"MASTER_PASSWORD = '{password('replication')}', MASTER_USE_GTID = slave_pos, MASTER_CONNECT_RETRY = 1",
            "START SLAVE",
        )
        sql(primary, "SET GLOBAL rpl_semi_sync_master_enabled = ON", "INSERT INTO fleet.writes VALUES ()")
        # The commit proves only that the replica has received all this. Killed in a CREATE, it would not apply more.
        [[position]] = sql(primary, "SELECT @@gtid_binlog_pos")
        [[waited]] = sql(replica, f"SELECT MASTER_GTID_WAIT('{position}', {WAIT_SECONDS})")
        assert waited == 0
        yield primary, replica


def abandon_commits(primary, account):
    """Send writes and give up on each, as a daemon does after its timeout, until no connection is left."""
    login = {"user": f"sf_{account}", "password": password(account), "ssl_disabled": True, "autocommit": True}
    for count in range(2 * MAX_CONNECTIONS):
        try:
            connection = pymysql.connect(host=HOST, port=primary.port, **login)
        except pymysql.OperationalError:
            return count
        with connection:
            connection._read_timeout = 0.05  # the login may take longer
            with pytest.raises(pymysql.OperationalError, match="timed out"):
                connection.query("INSERT INTO fleet.writes VALUES ()")
    pytest.fail("the server no longer keeps the connections of abandoned commits")


def api_can_write(primary):
    url = f"mysql+pymysql://sf_api:{password('api')}@{HOST}:{primary.port}/fleet"
    with closing(Database(url)) as db:
        try:
            db.unit(lambda conn: conn.exec_driver_sql("INSERT INTO writes VALUES ()"))
        except DatabaseUnavailable:
            return False
    return True


def test_replica_and_root_get_in_after_waiting_commits_have_used_up_their_connections(servers):
    primary, replica = servers
    replica.kill()
    abandoned = [abandon_commits(primary, account) for account in WRITERS]
    assert all(abandoned)
    assert not api_can_write(primary)

    with primary.connect(), primary.connect():  # MariaDB itself keeps only one connection for root
        replica.start()
        wait_until(lambda: api_can_write(primary), seconds=WAIT_SECONDS, what="writes continue")

    def has_all_writes():
        [[count]] = sql(replica, "SELECT COUNT(*) FROM fleet.writes")
        return count >= sum(abandoned) + 2

    wait_until(has_all_writes, seconds=WAIT_SECONDS, what="the replica catches up")


def test_versions_that_cut_the_binary_log_of_a_primary_are_refused(tmp_path):
    refused = ["10.6.19", "10.11.8", "11.0.6", "11.4.2"]
    accepted = ["10.11.9", "10.11.14", "11.4.3", "11.8.3"]
    hosts = {}
    for version in refused + accepted:
        program = tmp_path / f"mariadbd-{version.replace('.', '-')}"
        program.write_text(f"#!/bin/sh\necho 'mariadbd  Ver {version}-MariaDB-0+deb12u1 for debian-linux-gnu'\n")
        program.chmod(0o755)
        hosts[f"v{version}"] = LOCAL | {"sf_mariadb_server": str(program)}
    play = {"hosts": "all", "gather_facts": False, "tasks": [{"import_tasks": str(ROLE / "tasks/version.yml")}]}
    (tmp_path / "play.yml").write_text(yaml.safe_dump([play]))
    (tmp_path / "hosts.yml").write_text(yaml.safe_dump({"mariadb": {"hosts": hosts}}))

    run = playbook(tmp_path / "play.yml", tmp_path / "hosts.yml")

    assert [version for version in refused + accepted if run.counts(f"v{version} ")["failed"]] == refused
    assert "v10.11.8 has MariaDB 10.11.8; replication needs 10.11.9" in run.output

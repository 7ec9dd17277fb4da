"""The accounts that the roles sf_mariadb and sf_redis create, on private servers."""

import json
import subprocess
from contextlib import closing
from dataclasses import replace
from functools import partial
from hashlib import sha256
from pathlib import Path

import jinja2
import pymysql
import pytest
import redis
import yaml
from sqlalchemy.exc import DBAPIError

from fleet.ledger.checks import future_times, retention
from fleet.ledger.db import database_servers, galera_epoch
from fleet.ledger.db.database import Database
from fleet.ledger.db.driver_errors import DISK_FULL
from fleet.ledger.db.migrate import migrate
from fleet.ledger.db.schema import metadata
from fleet.ledger.db.statements import Sql
from fleet.ledger.nodes import node_certificates, node_registry
from fleet.ledger.nodes.node_certificates import Register
from fleet.ledger.nodes.node_registry import NodeIn
from fleet.ledger.records.access import revocations
from fleet.ledger.records.control_plane import leases
from fleet.ledger.records.snapshots import snapshot_hosts, snapshot_policies
from fleet.measure.host_health import HostMeter
from fleet.model.access.actor import FLEET
from fleet.model.errors import DatabaseUnavailable
from fleet.model.fencing.fence_devices import FenceDevice
from fleet.model.lifecycle import InstanceState
from fleet.services.audit import adopt
from fleet.services.conditions import catalogue
from fleet.services.inventory import nodes
from fleet.services.operations.snapshots.snapshot_policy import PolicySweep
from fleet.services.runtime import host_report
from tests.compat.installation import RELEASES
from tests.deploy.images import run
from tests.deploy.roots import PLAYBOOKS, REPOSITORY, playbook
from tests.servers import HOST, MariaDBServer
from tests.support.databases.small_disk import SmallDisk
from tests.support.ledger import grant_setup
from tests.support.rigs.api_load import Api, wait_for
from tests.support.rigs.domains import foreign
from tests.support.rigs.rig import Rig
from tests.support.services.sign_in_site import sign_in_site

pytestmark = pytest.mark.system

ROLE = PLAYBOOKS / "roles/sf_mariadb"
SEED, OLD_SEED = "n" * 64, "o" * 64
INVENTORY = """
[mariadb]
db ansible_connection=local ansible_python_interpreter="{{ ansible_playbook_python }}"
[redis]
db
[control]
c1
c2 sf_api_workers=8
[hypervisors]
h[1:50]
"""


def password(account, seed=SEED):
    return sha256(sha256(f"{seed}:{account}".encode()).hexdigest().encode()).hexdigest()


def as_root(server, sql):
    client = server.program.folder / "bin/mariadb"
    command = [client, "--no-defaults", "-BN", "--user=root", f"--socket={server.folder}/socket", "fleet"]
    done = subprocess.run(
        command, input=sql, env=server.program.environment(), capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
    return done.stdout.splitlines()


def url(server, account, seed=SEED):
    login = f"sf_{account}:{password(f'mariadb/{account}', seed)}"
    return f"mysql+pymysql://{login}@{HOST}:{server.port}/fleet?ssl_ca={server.folder}/cert.pem"


def execute(database_url, sql):
    with closing(Database(database_url)) as db, db.read() as conn:
        conn.exec_driver_sql(sql)


@pytest.fixture(scope="module")
def rendered(tmp_path_factory):
    folder = tmp_path_factory.mktemp("accounts")
    for name, text in {"hosts": INVENTORY, "accounts.seed": SEED, "accounts.seed.old": OLD_SEED}.items():
        (folder / name).write_text(text)
    done = playbook(Path(__file__).with_name("accounts.yml"), folder / "hosts", "--limit=db")
    assert done.returncode == 0, done.output
    return json.loads((folder / "rendered.json").read_text())


def server_with_tls(*options):
    server = MariaDBServer(options=["--ssl-cert=../cert.pem", "--ssl-key=../key.pem", *options])
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key.pem -out cert.pem"
    names = ["-subj", "/CN=db", "-addext", f"subjectAltName=IP:{HOST}"]
    subprocess.run([*request.split(), *names], cwd=server.folder, capture_output=True, check=True)
    return server


@pytest.fixture(scope="module")
def server(rendered):
    with server_with_tls() as server:
        server.create_database("fleet")
        as_root(server, rendered["accounts"] + rendered["grants"])
        with closing(Database(url(server, "schema"))) as db:
            migrate(db)
        as_root(server, rendered["grants"])
        yield server


@pytest.fixture
def redis_urls(rendered, own_redis):
    with own_redis.connect() as client:
        for line in rendered["acl"].splitlines():
            client.execute_command("ACL", "SETUSER", *line.split()[1:])
    names = ("admin", "api", "reconciler")
    return {name: own_redis.url().replace("//", f"//{name}:{password(f'redis/{name}')}@") for name in names}


def test_every_table_has_a_decision_for_each_daemon():
    grants = yaml.safe_load((ROLE / "vars/main.yml").read_text())["sf_mariadb_table_grants"]

    assert set(grants) == {*metadata.tables, "alembic_version"}, "edit roles/sf_mariadb/vars/main.yml"
    assert all(set(accounts) == {"api", "reconciler"} for accounts in grants.values())


def test_connections_count_control_processes(rendered):
    assert rendered["connections"] == 100 + 40 * (2 + 8) + 20 * 2


def test_api_names_a_full_disk_for_which_a_commit_of_the_reconciler_waits(rendered, monkeypatch):
    monkeypatch.setattr(database_servers, "FULL_SECONDS", 0)  # as if each write came long after the last
    server = server_with_tls("--log-bin=binlog", "--server-id=1")
    disk = SmallDisk(server)
    change = Sql("UPDATE tasks SET body = UUID() WHERE id = :row")

    def connected(account):
        return closing(Database(url(server, account), monotonic=lambda: 0))

    def refusal(db, row, writes=1):
        try:
            for _ in range(writes):
                db.unit(partial(change.run, row=row))
        except DatabaseUnavailable as error:
            return error.public_message
        raise AssertionError("the full disk has refused no write")

    with server, connected("reconciler") as reconciler, connected("api") as api, connected("api") as other_api:
        server.create_database("fleet")
        as_root(server, "CREATE TABLE tasks (id INT PRIMARY KEY, body CHAR(36)) SELECT seq AS id FROM seq_1_to_3")
        as_root(server, rendered["accounts"] + rendered["grants"])
        disk.fill()
        assert refusal(reconciler, row=1, writes=500).startswith(DISK_FULL)

        behind_its_lock = refusal(api, row=1)
        behind_its_commit = refusal(other_api, row=2)
        later = refusal(other_api, row=3)

        assert behind_its_lock.startswith(f"{DISK_FULL}; nothing was decided")
        assert behind_its_commit.startswith(DISK_FULL)
        assert later.startswith(f"{DISK_FULL}; nothing was decided")


def test_a_second_run_removes_extra_grants_and_a_third_changes_nothing(server, rendered):
    before = as_root(server, "SHOW GRANTS FOR sf_reconciler")
    for grant in ("SELECT ON namespace_keys", "UPDATE (key_hash) ON namespace_keys", "DROP ON fleet.*", "FILE ON *.*"):
        as_root(server, f"GRANT {grant} TO sf_reconciler")

    assert as_root(server, rendered["grants"])
    assert sorted(map(sorted, as_root(server, "SHOW GRANTS FOR sf_reconciler"))) == sorted(map(sorted, before))
    assert as_root(server, rendered["accounts"] + rendered["grants"]) == []


def test_grants_on_a_table_of_the_earlier_release_stay(server, rendered):
    as_root(server, "CREATE TABLE gone (id INT); GRANT SELECT ON gone TO sf_api")
    assert as_root(server, rendered["grants"]) == []

    as_root(server, "DROP TABLE gone")
    assert as_root(server, rendered["grants"]) == []

    as_root(server, "REVOKE SELECT ON gone FROM sf_api")  # fails without the grant


def test_grant_on_a_new_column_waits_for_the_upgrade(server, rendered):
    as_root(server, "REVOKE SELECT (suspended) ON namespace_keys FROM sf_reconciler")
    as_root(server, "ALTER TABLE namespace_keys RENAME COLUMN suspended TO earlier")
    assert as_root(server, rendered["grants"]) == ["no column namespace_keys.suspended"]

    as_root(server, "ALTER TABLE namespace_keys RENAME COLUMN earlier TO suspended")
    assert as_root(server, rendered["grants"]) == [
        "GRANT SELECT (`suspended`) ON `fleet`.`namespace_keys` TO sf_reconciler"
    ]


def test_last_release_keeps_its_grants_on_the_tables_that_stay():
    """A rollback changes no grant."""
    path = ROLE / "vars/main.yml"
    earlier = run("git", "-C", REPOSITORY, "show", f"{RELEASES[-1].commit}:{path.relative_to(REPOSITORY)}")
    before, today = (yaml.safe_load(text)["sf_mariadb_table_grants"] for text in (earlier, path.read_text()))

    lost = [
        (table, account, privilege)
        for table in before.keys() & today.keys()
        for account, privileges in before[table].items()
        for privilege in privileges
        if {privilege, privilege.partition(":")[0]}.isdisjoint(today[table][account])
    ]

    assert lost == []


def test_both_passwords_work_during_a_rotation_and_only_with_verified_tls(server):
    good = url(server, "api")
    execute(good, "SELECT 1")
    execute(url(server, "api", OLD_SEED), "SELECT 1")
    for bad, why in {
        url(server, "api", "other"): "Access denied",
        good.partition("?")[0]: "Access denied",
        good.replace(HOST, "localhost"): "CERTIFICATE_VERIFY_FAILED",
    }.items():
        with pytest.raises((DatabaseUnavailable, DBAPIError), match=why):
            execute(bad, "SELECT 1")


@pytest.mark.parametrize(
    ("account", "sql"),
    [
        ("api", "DELETE FROM fleet.events"),
        ("api", "UPDATE fleet.events SET actor = ''"),
        ("api", "UPDATE fleet.leases SET holder = ''"),
        ("api", "DROP TABLE fleet.charges"),
        ("api", "SET GLOBAL read_only = OFF"),
        ("reconciler", "SELECT key_hash FROM fleet.namespace_keys"),
        ("reconciler", "UPDATE fleet.namespace_keys SET expires_at = NULL"),
        ("reconciler", "INSERT INTO fleet.namespace_keys (name) VALUES ('mine')"),
        ("reconciler", "SELECT client_secret FROM fleet.identity_provider"),
        ("reconciler", "UPDATE fleet.grants SET role = 'owner'"),
        ("reconciler", "SELECT answer FROM fleet.idempotency_keys"),
        ("reconciler", "UPDATE fleet.config SET value = ''"),
        ("reconciler", "UPDATE fleet.images SET url = ''"),
        ("schema", "SELECT * FROM mysql.global_priv"),
        ("schema", "CREATE USER other"),
        ("backup", "DELETE FROM fleet.charges"),
        ("backup", "SELECT * FROM mysql.global_priv"),
        ("replication", "SELECT * FROM fleet.nodes"),
    ],
)
def test_mariadb_denies(server, account, sql):
    login = {"user": f"sf_{account}", "password": password(f"mariadb/{account}")}
    with (
        pymysql.connect(host=HOST, port=server.port, ssl_ca=server.folder / "cert.pem", **login) as connection,
        pytest.raises(pymysql.OperationalError, match="denied"),
    ):
        connection.query(sql)


def test_redis_denies(redis_urls, own_redis):
    with own_redis.connect() as client, pytest.raises(redis.AuthenticationError):
        client.ping()
    for account, command in [
        ("api", "FLUSHALL"),
        ("api", "ACL LIST"),
        ("reconciler", "EXPIRE fleet:failed-logins:a 0"),
    ]:
        with redis.from_url(redis_urls[account]) as client, pytest.raises(redis.exceptions.NoPermissionError):
            client.execute_command(*command.split())


def test_the_daemons_work_with_their_accounts(server, redis_urls, tmp_path):
    def login(name):
        return {"FLEET_DATABASE_URL": url(server, name), "FLEET_REDIS_URL": redis_urls[name]}

    def call(method, path, body=None):
        answer = client.call(method, path, body, key=sha256(f"{method}{path}{body}".encode()).hexdigest())
        assert 200 <= answer.status < 300, (answer, rig.logs())
        return answer.body

    with closing(Rig(tmp_path, url(server, "schema"), redis_urls["admin"])) as rig:
        # The API runs a worker's statements, so the worker gets its database account.
        rig.environment["FLEET_DATABASE_URL"] = url(server, "api")
        rig.start_worker()
        reconciler = rig.start("reconciler", more=login("reconciler"))
        rig.environment |= login("api")
        with closing(Api(rig)) as api:
            client = api.client()
            call("PUT", "/admin/config/NODE_METRICS_MAX_AGE_SECONDS", {"value": "900"})
            rig.publish()
            call("POST", "/auth/namespaces", {"name": "team"})
            call("POST", "/auth/namespaces/team/keys", {"name": "ci"})
            call("POST", "/nodes/n1/token")
            assert client.call("POST", "/auth", {"namespace": "team", "key": "wrong" * 8}).status == 401
            # The reconciler places a waiting instance, and then drains its node.
            call("POST", "/nodes/n2/cordon", {})
            size = {"cpus": 1, "memory_mb": 64, "disk_gb": 600}
            blocker = call("POST", "/instances", {"name": "blocker", **size})["uuid"]
            uuid = call("POST", "/instances", {"name": "a", **size, "wait_for_capacity_seconds": 600})["uuid"]
            call("DELETE", f"/instances/{blocker}")
            rig.wait_for_state(blocker, InstanceState.DELETED)
            rig.publish()
            rig.wait_for_state(uuid, InstanceState.RUNNING)
            call("POST", "/nodes/n2/uncordon", {})
            call("POST", "/nodes/n1/drain", {})
            wait_for(rig, lambda: as_root(server, "SELECT COUNT(finished_at) FROM tasks") == ["1"], what="drain")
            assert rig.instance(uuid).node == "n2"
            for tag in ("db", "cache"):
                change = {"tags": {"role": tag}, "affinity": {"require_without_tag": [f"role={tag}"]}}
                call("PATCH", f"/instances/{uuid}", change)
            call("GET", "/rules/check")
            call("POST", "/nodes/n1/fence", {"check": True})
            wait_for(rig, lambda: as_root(server, "SELECT COUNT(finished_at) FROM fencings") == ["1"], what="fencing")
            call("DELETE", f"/instances/{uuid}")
            rig.wait_for_state(uuid, InstanceState.DELETED)
            call("GET", "/metrics")
            remove_node_with_certificates(server, rig, partial(call, "DELETE"))
        reconciler.terminate()
        assert reconciler.wait(120) == 0
        sign_in_and_out(server)
        probe_everything(server, rig.context)
        record_lost_guest(server, rig)
        follow_snapshot_policy(server, rig.db)
        assert bring_back_times(server) == []
        assert all(sweep_everything(server, rig.context.configuration()).values())
        assert rig.differences() == []
        assert not [log.name for log in tmp_path.glob("*.log") if "denied" in log.read_text()], rig.logs()
        # Clients try these commands and work without them.
        optional = ("client", "config|get")
        assert [entry for entry in rig.client.acl_log() if not entry["object"].startswith(optional)] == []


def sign_in_and_out(server):
    with closing(Database(url(server, "api"))) as db, sign_in_site(db) as site:
        grant_setup.grant(db, "team", "owner", subject="ann")
        token = site.token(site.secret_of("ann"))
        site.check_after(50)
        assert site.auth.sign_out(token, "127.0.0.1")
        site.check_after(2 * 24 * 60)
        db.unit(revocations.forget_outdated)


def remove_node_with_certificates(server, rig, delete):
    certificate = "spare 0A 0000000a"
    node_registry.register(rig.db, NodeIn(name="spare"), by=FLEET)
    node_certificates.record(
        rig.db, Register(node_by_host={"spare": ""}, galera_members=[], issued=certificate, revoked="")
    )
    with closing(Database(url(server, "api"))) as db:
        node_certificates.record_attempt(db, "spare", has_failed=True)
        assert node_certificates.failing_nodes(db) == ["spare"]
        delete("/nodes/spare")
        assert (node_certificates.revoked(db), node_certificates.failing_nodes(db)) == ([certificate], [])


def probe_everything(server, context):
    """The daemon has ended before most probes were due again, or had a cause for their further statements."""
    with closing(Database(url(server, "reconciler"))) as db:
        host_report.report(db, "c1", HostMeter(paths=[], count_updates=lambda: 1))
        snapshot_hosts.free_bytes_by_host(db, 60)
        for probe in catalogue.probes(replace(context, database=db), {"n1": FenceDevice("fence_ipmilan", {})}):
            list(probe.find())


def record_lost_guest(server, rig):
    """Its namespace and its image are unknown too."""
    request = {"namespace": "lost", "image": "debian"}
    domain = replace(foreign("lost"), owned=True, own_disk=True, request=request)
    with closing(Database(url(server, "reconciler"))) as db:
        assert galera_epoch.read(db) is None
        adopt.record_instance(replace(rig.context, database=db), nodes.get(db, "n1"), domain, "lost", "test")


def follow_snapshot_policy(server, owner):
    """The lost guest gets its schedule, and loses it with the policy."""
    as_root(server, "UPDATE instances SET disk_gb = disk_gb + 1 WHERE namespace = 'lost'")
    as_root(server, "DELETE FROM snapshot_policies")  # that of a new fleet would cover the other guests
    snapshot_policies.change(owner, "lost", {"every_seconds": 86_400, "window": "01:00-05:00"}, by="test")
    with closing(Database(url(server, "reconciler"))) as db:
        PolicySweep(db).advance()
        assert as_root(server, "SELECT policy FROM snapshot_schedules") == ["lost"]
        as_root(server, "DELETE FROM snapshot_policies")
        PolicySweep(db).advance()
    as_root(server, "UPDATE instances SET disk_gb = disk_gb - 1 WHERE namespace = 'lost'")


def bring_back_times(server):
    """MariaDB checks the grants of a statement even if it matches no row."""
    with closing(Database(url(server, "reconciler"))) as db:
        future_times.read_clock(db)
        for moment in future_times.NODE_MOMENTS:
            db.unit(partial(moment.move.run, name="none", node_id=0, old_us=1, new_us=1))
        return future_times.bring_back(db, leases.acquire(db, "clock", "test", 600))


def sweep_everything(server, config):
    """Age all rows, and run the retention with the reconciler's account."""
    times = {"events": "at", "tasks": "finished_at", "namespace_keys": "expires_at"}
    times |= dict.fromkeys(("decisions", "decision_bases", "idempotency_keys", "fencings"), "created_at")
    times |= dict.fromkeys(("instances", "operations"), "updated_at")
    as_root(server, "INSERT INTO config (name, value, updated_at) VALUES ('retention.notice', '', 1)")
    as_root(server, "UPDATE operations SET state = 'done', created_at = 1, finished_at = 1")
    as_root(server, "UPDATE nodes SET domain_differences = '{}'")
    as_root(server, "".join(f"UPDATE {table} SET {column} = 1;" for table, column in times.items()))
    with closing(Database(url(server, "reconciler"))) as db:
        return retention.sweep(db, leases.acquire(db, "test", "test", 600), config)


def state(*, writable=False, source="", position=5, has_data=True):
    return {"has_data": has_data, "writable": writable, "source": source, "position": position}


EMPTY = state(has_data=False, writable=True)


@pytest.mark.parametrize(
    ("states", "primary"),
    [
        pytest.param({"a": EMPTY, "b": EMPTY}, "a", id="first run"),
        pytest.param({"a": state(has_data=False, source="b"), "b": EMPTY}, "b", id="promoted, then dropped"),
        pytest.param({"a": state(), "b": state(writable=True)}, "b", id="promoted"),
        pytest.param({"a": EMPTY, "b": state(writable=True)}, "b", id="old primary reinstalled"),
        pytest.param({"a": state(source="b"), "b": state()}, "b", id="primary restarted"),
        pytest.param({"a": state(position=9), "b": state()}, "", id="old and new primary restarted"),
        pytest.param({"a": state(), "b": state(source="a", position=6)}, "", id="replica ahead"),
        pytest.param({"a": EMPTY, "b": state(source="a")}, "", id="primary lost its data"),
        pytest.param({"a": state(writable=True), "b": state(writable=True)}, "", id="two writers"),
        pytest.param({"a": state()}, "", id="--limit"),
    ],
)
def test_the_role_finds_the_primary_or_stops(states, primary):
    environment = jinja2.Environment(autoescape=True)
    environment.filters |= {"from_yaml": dict, "combine": dict.__or__}
    found = environment.from_string((ROLE / "templates/primary.j2").read_text()).render(
        groups={"mariadb": ["a", "b"]},
        ansible_play_batch=list(states),
        hostvars={host: {"sf_mariadb_probe": {"stdout": one}} for host, one in states.items()},
        sf_addresses={"a": "a", "b": "b"},
    )

    assert found.strip() == primary

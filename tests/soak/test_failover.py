"""docs/operator/mariadb-replicas.md, while clients keep two nodes full. `-s` shows the recovery times.

The servers have the roles' settings, without TLS. A paused server stands for a host that closes no connection.
"""

import re
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from functools import partial

import pytest
import redis
import yaml

from fleet.ledger.db.database_servers import ANSWER_TIMEOUT_SECONDS
from fleet.ledger.nodes import samples
from fleet.ledger.records.control_plane import cluster_config
from fleet.model.access.actor import FLEET
from fleet.model.nodes.sample import SampleIn
from fleet.queue.acl import node_rules
from fleet.queue.connection import CONSUMER_SECONDS, connect
from fleet.queue.questions import Questions
from tests.faults.cluster import NODE_CPUS, NODES, SETTINGS
from tests.servers import HOST, RedisServer, wait_until
from tests.soak.runbooks import ROLES, add_account, blocks, mariadb_of_role, shell, sql
from tests.support.databases.sentinels import Sentinel
from tests.support.ledger.fleet_setup import execute, rows
from tests.support.rigs.api_load import Api, Soak, assert_ledger_is_consistent, wait_until_all_is_done
from tests.support.rigs.rig import METRICS, WAIT_SECONDS_MAX, Rig

pytestmark = pytest.mark.timeout(900)

# The floor is the timeout of one call to the frozen server.
DATABASE_RATIO_MAX = 2
REDIS_RATIO_MAX = 3
FULL = 507
# Records a node's use after each admission, so that even a brief excess shows.
RECORD_USE = """
    CREATE TRIGGER record_use AFTER INSERT ON charges FOR EACH ROW
    INSERT INTO peaks SELECT SUM(cpus) FROM charges WHERE node_id = NEW.node_id
"""


@pytest.fixture
def stack():
    with ExitStack() as made:
        yield made


def wait(done, what):
    wait_until(done, seconds=WAIT_SECONDS_MAX, what=what, poll_seconds=0.1)


def start_mariadb(stack, server_id):
    server = stack.enter_context(mariadb_of_role(server_id, "--read-only"))
    add_account(server, "fleet", "ALL ON fleet.*")  # root could write to a read-only server
    add_account(server, "sf_backup", "SELECT, TRIGGER ON fleet.*", "BINLOG MONITOR ON *.*")
    add_account(server, "sf_replication", "REPLICATION SLAVE ON *.*")
    sql(server, "SET GLOBAL log_bin_trust_function_creators = ON")
    return server


def rebuild(replica, primary):
    """The steps of `site.yml -e sf_mariadb_rebuild=HOST`."""
    copy = yaml.safe_load((ROLES / "sf_mariadb/tasks/replica.yml").read_text())[0]["ansible.builtin.shell"]
    shell(replica, re.sub(r"--host={{.*}}|.*fleet-grants.sql.*", "", copy), dumped=primary)
    source = f"MASTER_HOST = '{HOST}', MASTER_PORT = {primary.port}, MASTER_USER = 'sf_replication'"
    sql(replica, f"CHANGE MASTER TO {source}, MASTER_USE_GTID = slave_pos, MASTER_CONNECT_RETRY = 1", "START SLAVE")
    attach(replica, primary)


def attach(replica, primary):
    [[position]] = sql(primary, "SELECT @@gtid_binlog_pos")
    assert sql(replica, f"SELECT MASTER_GTID_WAIT('{position}', 100)") == ((0,),)
    sql(primary, "SET GLOBAL rpl_semi_sync_master_enabled = ON")


@contextmanager
def loaded_fleet(folder, database_url, redis_url, redis_servers):
    """Run the daemons and the clients. Afterwards, exactly the acknowledged instances must exist."""
    with closing(Rig(folder, database_url, redis_url)) as rig:
        for key, value in SETTINGS.items():
            cluster_config.store(rig.db, key, value, by=FLEET)
        small = METRICS | {"cpu_threads": NODE_CPUS + 2, "cpu_schedulable": NODE_CPUS}
        samples.publish(rig.db, [SampleIn(name, small) for name in NODES], cluster_config.load(rig.db))
        execute(rig.db, "CREATE TABLE peaks (cpus INT)")
        execute(rig.db, RECORD_USE)
        daemons = [rig.start("reconciler")]
        with closing(Api(rig)) as api:
            del rig.environment["FLEET_DATABASE_URL"]
            for name, node_id in zip(NODES, rig.node_ids, strict=True):
                for server in redis_servers:
                    command(server, f"ACL SETUSER {name} on >hush {node_rules(node_id)}")
                (folder / name).write_text(api.client().call("POST", f"/nodes/{name}/token").body["token"])
                settings = {
                    "FLEET_NODE_NAME": name,
                    "FLEET_API_URL": f"http://{HOST}:{api.port}",
                    "FLEET_NODE_TOKEN_FILE": str(folder / name),
                    "FLEET_REDIS_URL": redis_url.replace("//", f"//{name}:hush@"),
                }
                daemons.append(rig.start("worker", more=settings))
            with Soak(api, callers=3, pause_seconds=0.2) as load:
                load.goes_on(more=10)
                wait(lambda: load.count(FULL), "the nodes are full")
                yield api.client(), load
                load.goes_on(more=10)
        print(load.summary())
        rig.db.close()  # its idle connections lead to a former primary
        wait_until_all_is_done(rig)
        created = {uuid for history in load.histories for uuid in history.created}
        assert_ledger_is_consistent(rig, created, {uuid for history in load.histories for uuid in history.deleted})
        assert rows(rig.db, "SELECT MAX(cpus) AS cpus FROM peaks")[0]["cpus"] == NODE_CPUS
        assert {answer.status for answer in load.answers} <= {201, 202, 404, 409, 503, FULL}
        assert all(answer.retry_after for answer in load.answers if answer.status == 503)
        assert not any(history.unanswered for history in load.histories)
        assert all(daemon.poll() is None for daemon in daemons), rig.logs()


def command(server, text):
    with closing(server.connect()) as client:
        return client.execute_command(*text.split())


def await_outage(load):
    def is_refused():
        return all(history.answers[-1].code == "database_unavailable" for history in load.histories)

    wait(is_refused, "every client gets 503")


def assert_recovers(admin, load, what):
    began = time.monotonic()
    wait(lambda: admin.call("POST", "/auth/namespaces", {"name": f"n{time.monotonic_ns()}"}).status == 201, "a write")
    wait(lambda: not any(history.answers[-1].asks_to_repeat for history in load.histories), "all clients are served")
    seconds = time.monotonic() - began
    load.goes_on(more=len(NODES) * NODE_CPUS + 1)  # this needs a finished delete
    print(f"{what}: API {seconds:.1f} s, workers {time.monotonic() - began:.1f} s")
    assert seconds / ANSWER_TIMEOUT_SECONDS < DATABASE_RATIO_MAX


def promote_lagging(replica, load, fail):
    """Let the primary fail while acknowledged creates are only in the replica's relay log."""
    [promotion] = blocks("mariadb-replicas.md", "Promote a replica")
    waiting = "SELECT 1 FROM information_schema.processlist WHERE info LIKE 'SELECT MASTER_GTID_WAIT%'"
    with ThreadPoolExecutor() as pool:
        with replica.connect() as blocker:
            blocker.query("LOCK TABLES fleet.instances READ")
            load.goes_on(more=4)
            fail()
            await_outage(load)
            promoted = pool.submit(shell, replica, promotion)
            wait(lambda: promoted.done() or sql(replica, waiting), "the promotion waits for the relay log")
        assert promoted.result() == "promoted"


def test_mariadb_failover(stack, tmp_path, own_redis):
    first, second = start_mariadb(stack, 1), start_mariadb(stack, 2)
    sql(first, "SET GLOBAL read_only = OFF", "CREATE DATABASE fleet")
    rebuild(second, first)
    url = f"mysql+pymysql://fleet@{HOST}:{first.port},{HOST}:{second.port}/fleet"
    with loaded_fleet(tmp_path, url, own_redis.url(), [own_redis]) as (admin, load):
        promote_lagging(second, load, first.kill)
        assert_recovers(admin, load, "killed primary")

        first.start()
        rebuild(first, second)
        load.goes_on(more=3)

        first.kill()
        await_outage(load)
        shell(second, *blocks("mariadb-replicas.md", "Continue without a replica"))
        assert_recovers(admin, load, "killed replica")
        first.start()
        attach(first, second)

        promote_lagging(first, load, second.pause)
        assert_recovers(admin, load, "silent primary")


def role(server):
    try:
        return command(server, "INFO")["role"]
    except redis.ConnectionError:  # Sentinel disconnects all clients when it changes a role
        return None


def start_redis(stack):
    primary = stack.enter_context(RedisServer(options=["--repl-diskless-sync-delay", "0"]))
    replica = stack.enter_context(RedisServer(options=["--replicaof", HOST, str(primary.port)]))
    wait(lambda: command(replica, "INFO")["master_link_status"] == "up", "Redis replicates")
    down_ms = yaml.safe_load((ROLES / "sf_redis/defaults/main.yml").read_text())["sf_redis_down_after_ms"]
    options = [
        f"sentinel monitor fleet {HOST} {primary.port} 2",
        f"sentinel down-after-milliseconds fleet {down_ms}",
        "sentinel failover-timeout fleet 10000",
    ]
    sentinels = [stack.enter_context(Sentinel(options=options)) for _ in range(3)]
    wait(lambda: all(command(one, "INFO")["master0"]["sentinels"] == 3 for one in sentinels), "the sentinels meet")
    return primary, replica, sentinels


@pytest.mark.parametrize("fail", [RedisServer.kill, RedisServer.pause])
def test_redis_failover(stack, tmp_path, mariadb_url, fail):
    primary, replica, sentinels = start_redis(stack)
    url = f"redis+sentinel://{','.join(f'{HOST}:{one.port}' for one in sentinels)}/fleet/0"
    with loaded_fleet(tmp_path, mariadb_url, url, [primary, replica]) as (admin, load):
        ask_node = partial(admin.call, "POST", "/nodes/n1/adopt", {"domain": "absent"})  # 404 needs the node's answer
        wait(lambda: ask_node().status == 404, "the node answers")
        idle = Questions(stack.enter_context(connect(url, blocking=True)))  # it does not notice the outage
        idle.client.ping()

        failed = time.monotonic()
        fail(primary)
        fail(sentinels[0])  # it runs on the same host
        with ThreadPoolExecutor() as pool:
            during = pool.submit(ask_node)
            wait(lambda: role(replica) == "master", "Sentinel promotes the replica")
            promoted, answer = time.monotonic(), during.result()
        assert answer.status == 404 or (answer.status == 503 and answer.retry_after), answer
        wait(lambda: ask_node().status == 404, "the node answers")
        seconds = time.monotonic() - promoted
        load.goes_on(more=len(NODES) * NODE_CPUS)
        print(f"promotion {promoted - failed:.1f} s, API {seconds:.1f} s, workers {time.monotonic() - promoted:.1f} s")
        assert "domains" in idle.ask(1, {"node": "n1", "adopt": None})

        primary.kill()
        primary.start()
        wait(lambda: role(primary) == "slave", "Sentinel demotes the old primary")
    assert seconds / CONSUMER_SECONDS < REDIS_RATIO_MAX

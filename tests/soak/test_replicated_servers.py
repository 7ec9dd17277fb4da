"""The roles sf_mariadb and sf_redis on booted hosts: from one server to three, a failover and a rotation."""

import json
import re
import sys
from pathlib import Path

import pytest
import yaml

from fleet.queue.acl import node_rules
from tests.deploy.lab import boot, wait_until

CLIENT = """
import json, sys
from fleet.ledger.db.database import Database
from fleet.ledger.db.migrate import migrate
from fleet.ledger.records import namespaces
from fleet.queue.connection import connect
from fleet.queue.jobs import WakeUp, WakeUps
database, redis = (json.loads(sys.argv[1])[name] for name in ("database", "redis"))
"""
ADMIN = "REDISCLI_AUTH=$(cat /etc/redis/admin.password) redis-cli --tls --cacert /etc/sf/tls/ca.pem --user admin"


def play(lab, *arguments, **values):
    """Return the number of changes."""
    run = lab.play(Path(__file__).with_name("replicated_servers.yml"), "--diff", "-e", json.dumps(values), *arguments)
    assert run.returncode == 0, run.output[-5000:]
    assert not re.search("[0-9a-f]{64}", run.output), "the output shows a password"
    return sum(map(int, re.findall(r"changed=(\d+)", run.output)))


def use_hosts(lab, *names):
    hosts = {name: {"ansible_host": lab.hosts[name].address} for name in names}
    if "c3" in hosts:
        hosts["c3"]["ansible_host"] = "c3"  # certificates must also fit a name
    (lab.inventory / "hosts.yml").write_text(yaml.safe_dump({"mariadb": {"hosts": hosts}, "redis": {"hosts": hosts}}))


def urls(lab):
    return (lab.inventory / "secrets/urls.json").read_text().replace("/etc/sf/tls", f"{lab.inventory}/secrets")


def client(lab, code, logins=None):
    return lab.run(sys.executable, "-c", CLIENT + code, logins or urls(lab))


def write(lab, name, logins=None):
    code = f"namespaces.ensure(Database(database['api']), '{name}');"
    client(lab, code + "WakeUps(connect(redis['api'])).put(WakeUp('u', 1)); connect(redis['node']).ping()", logins)


def sql(host, statement):
    return host.run("mariadb -BN fleet", stdin=statement)


def redis_primaries(hosts):
    return [host.name for host in hosts if host.run(f"{ADMIN} role", check=False).startswith("master")]


def wait_for_replicas(lab, primary, name):
    hosts = lab.hosts.values()
    assert [host.name for host in hosts if sql(host, "SELECT @@read_only") == "0"] == [primary]
    assert sql(lab.hosts[primary], "SHOW STATUS LIKE 'Rpl_semi_sync_master_status'").endswith("ON")
    wait_until(lambda: all(name in sql(host, "SELECT name FROM namespaces") for host in hosts), "MariaDB replicates")
    wait_until(lambda: sum("link_status:up" in host.run(f"{ADMIN} info") for host in hosts) == 2, "Redis replicates")
    complete = "status=ok.*slaves=2,sentinels=3"
    wait_until(lambda: all(re.search(complete, host.run(f"{ADMIN} -p 26379 info")) for host in hosts), "sentinels meet")
    wait_until(lambda: "OK 3" in lab.hosts["c1"].run(f"{ADMIN} -p 26379 sentinel ckquorum fleet"), "sentinels log in")


def install_one_server(lab):
    lab.write_inventory(sf_redis_down_after_ms=10_000)  # a restart on a busy machine must not cause a failover
    use_hosts(lab, "c1")
    play(lab, "--check")
    play(lab, sf_redis_node_rules={"n1": node_rules(1)})
    client(lab, "migrate(Database(database['schema']))")
    play(lab, "--tags=grants")
    seed = lab.inventory / "secrets/accounts.seed"
    moved = seed.rename(seed.with_name("moved"))
    with pytest.raises(AssertionError, match=f"{seed} is missing"):
        play(lab)
    moved.rename(seed)
    write(lab, "single")
    lab.hosts["c1"].reboot()
    lab.hosts["c1"].run("systemctl is-system-running --wait", check=False)
    assert lab.hosts["c1"].run(f"{ADMIN} exists rq:queue:node:1") == "1"
    write(lab, "rebooted")


def add_replicas(lab):
    use_hosts(lab, "c2", "c1", "c3")
    play(lab, sf_redis_node_rules={"n1": node_rules(1)})
    write(lab, "three")
    wait_for_replicas(lab, "c1", "three")
    use_hosts(lab, "c1", "c2", "c3")
    play(lab, "--tags=grants")
    assert play(lab) == 0


def fail_over(lab):
    c1, c2, c3 = lab.hosts.values()
    with c1.crashed():
        sql(c2, "STOP SLAVE; RESET SLAVE ALL; SET GLOBAL read_only = OFF")
        wait_until(lambda: redis_primaries([c2, c3]), "Sentinel promotes a replica")
    c1.run("systemctl is-system-running --wait", check=False)
    assert sql(c1, "SELECT @@read_only") == "1"
    wait_until(lambda: not redis_primaries([c1]), "Sentinel demotes the old primary")

    assert play(lab, "--tags=redis") == 0
    play(lab, "--tags=mariadb")
    write(lab, "promoted")
    assert sql(c1, "SELECT @@read_only; SHOW SLAVE STATUS") == "1"
    play(lab, "--tags=mariadb", sf_mariadb_rebuild="c1")
    wait_for_replicas(lab, "c2", "promoted")


def rotate(lab):
    old = urls(lab)
    # The new option restarts every MariaDB, so the role must also reopen the primary.
    options = {"sf_mariadb_options": {"long_query_time": 5}}
    play(lab, sf_accounts_rotation="begin", sf_tls_renew=True, **options)
    write(lab, "old-login", old)
    write(lab, "new-login")
    play(lab, sf_accounts_rotation="finish", **options)
    write(lab, "rotated")
    wait_for_replicas(lab, "c2", "rotated")
    assert "c1" not in redis_primaries(lab.hosts.values())
    with pytest.raises(AssertionError, match="Access denied"):
        write(lab, "refused", old)
    with pytest.raises(AssertionError, match=r"port=26379.*AuthenticationError"):
        client(lab, "connect(redis['node']).ping()", old)
    discovery = re.compile(r"sentinel_password=\w+")
    with pytest.raises(AssertionError, match="invalid username-password"):
        client(lab, "connect(redis['node']).ping()", discovery.sub(discovery.findall(urls(lab))[0], old))
    assert play(lab, "--check", **options) == 0


@pytest.mark.timeout(3000)
@pytest.mark.parametrize("release", [12, 13])
def test_runs_keep_a_promotion_and_rotate_passwords(release):
    with boot(dict.fromkeys(("c1", "c2", "c3"), release), empty=True) as lab:
        install_one_server(lab)
        add_replicas(lab)
        fail_over(lab)
        rotate(lab)

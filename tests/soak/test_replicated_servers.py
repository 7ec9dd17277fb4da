"""The roles sf_mariadb and sf_redis on container hosts: from one server to three, a failover and a rotation."""

import json
import re
import sys
from pathlib import Path

import pytest
import yaml

from fleet.queue.acl import node_rules
from tests.deploy.container_hosts import boot
from tests.deploy.site import wait_until

CLIENT = """
import json, sys
from fleet.ledger.db.database import Database
from fleet.ledger.db.migrate import migrate
from fleet.ledger.records.access import namespaces
from fleet.queue.connection import connect
from fleet.queue.jobs import WakeUp, WakeUps
database, redis = (json.loads(sys.argv[1])[name] for name in ("database", "redis"))
"""
ADMIN = "REDISCLI_AUTH=$(cat /etc/redis/admin.password) redis-cli --tls --cacert /etc/sf/tls/ca.pem --user admin"


def play(site, *arguments, **values):
    """Return the number of changes."""
    run = site.play(Path(__file__).with_name("replicated_servers.yml"), "--diff", "-e", json.dumps(values), *arguments)
    assert run.returncode == 0, run.output[-5000:]
    assert not re.search("[0-9a-f]{64}", run.output), "the output shows a password"
    return sum(map(int, re.findall(r"changed=(\d+)", run.output)))


def use_hosts(site, *names):
    hosts = {name: {"ansible_host": site.hosts[name].address} for name in names}
    if "c3" in hosts:
        hosts["c3"]["ansible_host"] = "c3"  # certificates must also fit a name
    (site.inventory / "hosts.yml").write_text(yaml.safe_dump({"mariadb": {"hosts": hosts}, "redis": {"hosts": hosts}}))


def urls(site):
    return (site.inventory / "secrets/urls.json").read_text().replace("/etc/sf/tls", f"{site.inventory}/secrets")


def client(site, code, logins=None):
    return site.run(sys.executable, "-c", CLIENT + code, logins or urls(site))


def write(site, name, logins=None):
    code = f"namespaces.ensure(Database(database['api']), '{name}');"
    client(site, code + "WakeUps(connect(redis['api'])).put(WakeUp('u', 1)); connect(redis['node']).ping()", logins)


def sql(host, statement):
    return host.run("mariadb -BN fleet", stdin=statement)


def redis_primaries(hosts):
    return [host.name for host in hosts if host.run(f"{ADMIN} role", check=False).startswith("master")]


def wait_for_replicas(site, primary, name):
    hosts = site.hosts.values()
    assert [host.name for host in hosts if sql(host, "SELECT @@read_only") == "0"] == [primary]
    assert sql(site.hosts[primary], "SHOW STATUS LIKE 'Rpl_semi_sync_master_status'").endswith("ON")
    wait_until(lambda: all(name in sql(host, "SELECT name FROM namespaces") for host in hosts), "MariaDB replicates")
    wait_until(lambda: sum("link_status:up" in host.run(f"{ADMIN} info") for host in hosts) == 2, "Redis replicates")
    complete = "status=ok.*slaves=2,sentinels=3"
    wait_until(lambda: all(re.search(complete, host.run(f"{ADMIN} -p 26379 info")) for host in hosts), "sentinels meet")
    wait_until(lambda: "OK 3" in site.hosts["c1"].run(f"{ADMIN} -p 26379 sentinel ckquorum fleet"), "sentinels log in")


def install_one_server(site):
    site.write_inventory(sf_redis_down_after_ms=10_000)  # a restart on a busy machine must not cause a failover
    use_hosts(site, "c1")
    play(site, "--check")
    play(site, sf_redis_node_rules={"n1": node_rules(1)})
    client(site, "migrate(Database(database['schema']))")
    play(site, "--tags=grants")
    seed = site.inventory / "secrets/accounts.seed"
    moved = seed.rename(seed.with_name("moved"))
    with pytest.raises(AssertionError, match=f"{seed} is missing"):
        play(site)
    moved.rename(seed)
    write(site, "single")
    site.hosts["c1"].reboot()
    site.hosts["c1"].run("systemctl is-system-running --wait", check=False)
    assert site.hosts["c1"].run(f"{ADMIN} exists rq:queue:node:1") == "1"
    write(site, "rebooted")


def add_replicas(site):
    use_hosts(site, "c2", "c1", "c3")
    play(site, sf_redis_node_rules={"n1": node_rules(1)})
    write(site, "three")
    wait_for_replicas(site, "c1", "three")
    use_hosts(site, "c1", "c2", "c3")
    play(site, "--tags=grants")
    assert play(site) == 0


def fail_over(site):
    c1, c2, c3 = site.hosts.values()
    with c1.crashed():
        sql(c2, "STOP SLAVE; RESET SLAVE ALL; SET GLOBAL read_only = OFF")
        wait_until(lambda: redis_primaries([c2, c3]), "Sentinel promotes a replica")
    c1.run("systemctl is-system-running --wait", check=False)
    assert sql(c1, "SELECT @@read_only") == "1"
    wait_until(lambda: not redis_primaries([c1]), "Sentinel demotes the old primary")

    assert play(site, "--tags=redis") == 0
    play(site, "--tags=mariadb")
    write(site, "promoted")
    assert sql(c1, "SELECT @@read_only; SHOW SLAVE STATUS") == "1"
    play(site, "--tags=mariadb", sf_mariadb_rebuild="c1")
    wait_for_replicas(site, "c2", "promoted")


def rotate(site):
    old = urls(site)
    # The new option restarts every MariaDB, so the role must also reopen the primary.
    options = {"sf_mariadb_options": {"long_query_time": 5}}
    play(site, sf_accounts_rotation="begin", sf_tls_renew=True, **options)
    write(site, "old-login", old)
    write(site, "new-login")
    play(site, sf_accounts_rotation="finish", **options)
    write(site, "rotated")
    wait_for_replicas(site, "c2", "rotated")
    assert "c1" not in redis_primaries(site.hosts.values())
    with pytest.raises(AssertionError, match="Access denied"):
        write(site, "refused", old)
    with pytest.raises(AssertionError, match=r"Sentinel at .*:26379 refused the login"):
        client(site, "connect(redis['node']).ping()", old)
    discovery = re.compile(r"sentinel_password=\w+")
    with pytest.raises(AssertionError, match="invalid username-password"):
        client(site, "connect(redis['node']).ping()", discovery.sub(discovery.findall(urls(site))[0], old))
    assert play(site, "--check", **options) == 0


@pytest.mark.timeout(3000)
@pytest.mark.parametrize("release", [12, 13])
def test_runs_keep_a_promotion_and_rotate_passwords(release):
    with boot(dict.fromkeys(("c1", "c2", "c3"), release), empty=True) as site:
        install_one_server(site)
        add_replicas(site)
        fail_over(site)
        rotate(site)

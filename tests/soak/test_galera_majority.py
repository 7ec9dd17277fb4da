"""sf_galera_start_without_one, the watchdog and Redis on container hosts, with the roles' units and real copies."""

import contextlib
import time

import pytest
import yaml

from tests.deploy.container_hosts import boot
from tests.deploy.hanging_disk import database_disk
from tests.deploy.site import wait_until
from tests.soak.galera_site import (
    ANSWERS,
    HANDSHAKE,
    assert_waiting,
    client,
    on_all,
    play,
    recover,
    sql,
    use_hosts,
    wait_for_cluster,
    write,
)

WAIT_SECONDS = 40


def form(site):
    site.write_inventory(
        sf_mariadb_mode="galera",
        sf_mariadb_buffer_pool_mb=64,
        sf_galera_join_seconds=240,
        sf_galera_start_without_one=True,
        sf_galera_start_wait_seconds=WAIT_SECONDS,
    )
    use_hosts(site, *site.hosts)
    play(site)
    client(site, "migrate(Database(database['schema']))")
    play(site, "--tags=grants")
    sql(site.hosts["c1"], "CREATE TABLE notes (note CHAR(36) PRIMARY KEY)")


def cluster_of(host):
    return host.run("head -n 1 /var/lib/sf-galera/awaited")


def cut_power(hosts, returning):
    """Return a stack whose end switches the other hosts on."""
    late = contextlib.ExitStack()
    with contextlib.ExitStack() as early:
        for host in hosts:
            (early if host in returning else late).enter_context(host.crashed())
    return late


def wait_until_open(hosts):
    wait_until(lambda: all(sql(host, "SELECT @@read_only") in {"0", "OFF"} for host in hosts), "all are writable")


def refuse_strangers(site):
    c1 = site.hosts["c1"]
    answers = {folder: c1.run(f"python3 - {c1.address} 4569 {folder}", stdin=HANDSHAKE) for folder in ANSWERS}
    assert answers == ANSWERS


def stop_in_turn(site):
    c1, c2, c3 = hosts = list(site.hosts.values())
    cluster = cluster_of(c1)
    c1.run("systemctl stop mariadb")
    rows = write(c2)
    c2.run("systemctl stop mariadb")
    assert c3.run("mariadb fleet -e \"INSERT INTO notes VALUES ('alone')\" || echo refused") == "refused"
    on_all([c1, c2], "systemctl start mariadb")
    wait_for_cluster(hosts, rows)
    assert cluster_of(c1) == cluster


def start_without_newest_member(site):
    """c3 returns after two power cuts, ahead of the others. The second time, it has to vote with c2."""
    c1, c2, c3 = hosts = list(site.hosts.values())
    rows = write(c1)
    wait_for_cluster(hosts, rows)
    # These rows stand for the last commits, which only c3 has flushed.
    c1.run("systemctl stop mariadb")
    wait_for_cluster([c2, c3], rows)
    c3.run("/usr/local/sbin/sf-galera view --force")
    c2.run("systemctl stop mariadb")
    for _ in range(50):
        write(c3)
    c3.run("rm /var/lib/sf-galera/forced")
    with cut_power(hosts, returning=[c1, c2]) as off:
        began = time.monotonic()
        wait_for_cluster([c1, c2], rows)
        assert time.monotonic() - began > WAIT_SECONDS / 2
        wait_until_open([c1, c2])
        client(site, "from fleet.ledger.db import galera_epoch; assert galera_epoch.read(Database(database['api']))")
        rows = write(c1)
        wait_for_cluster([c1, c2], rows)
        with cut_power([c1, c2], returning=[c2]):
            off.close()
            wait_for_cluster([c2, c3], rows)
            wait_until_open([c2, c3])
            rows = write(c3)
    wait_for_cluster(hosts, rows)


def start_with_member_of_earlier_cluster(site):
    c1, c2, c3 = hosts = list(site.hosts.values())
    with cut_power(hosts, returning=[c1, c2]):
        wait_for_cluster([c1, c2])
        rows = write(c2)
        on_all([c1, c2], "systemctl stop mariadb")
    assert_waiting([c3])
    on_all([c1, c2], "systemctl start mariadb")
    wait_for_cluster(hosts, rows)
    wait_until_open(hosts)


def hang_disk(site):
    c1, c2, c3 = hosts = list(site.hosts.values())
    with database_disk(c1) as disk:
        wait_for_cluster(hosts)
        with disk.hanging():
            began = time.monotonic()
            sql(c2, "INSERT INTO notes VALUES (UUID());" * 200)
            wait_for_cluster([c2, c3])
            print(f"a member with a hanging disk has left after {time.monotonic() - began:.0f} s")
            rows = write(c2)
        wait_for_cluster(hosts, rows)
        assert "its disk hangs" in c1.run("journalctl -u sf-galera-watchdog")
    wait_for_cluster(hosts, rows)


def recover_one_of_three(site):
    c1, *_ = hosts = list(site.hosts.values())
    with cut_power(hosts, returning=[c1]):
        with pytest.raises(AssertionError, match="sf_galera_erased"):
            recover(site, "c2,c3")
        recover(site, "c2,c3", sf_galera_erased="c2,c3")  # they keep their disks, since the next steps need them
        rows = write(c1)
    wait_for_cluster(hosts, rows)
    assert not c1.path("/var/lib/sf-galera/forced").exists()


def redis_role(host):
    command = "redis-cli --tls --cacert /etc/sf/tls/ca.pem --user admin INFO replication"
    info = host.run(f"REDISCLI_AUTH=$(</etc/redis/admin.password) {command}", check=False)
    if "master_link_status:up" in info:
        return "replica"
    return "primary" if "role:master" in info else "none"


def start_redis_without_its_primary(site):
    """The power cut also leaves zeros in each file that Redis and Sentinel of the late host have written."""
    c1, c2, c3 = hosts = list(site.hosts.values())
    inventory = site.inventory / "hosts.yml"
    groups = yaml.safe_load(inventory.read_text())
    inventory.write_text(yaml.safe_dump(groups | {"redis": groups["mariadb"]}))
    play(site, "--tags=redis")
    known = "grep -c known- /etc/redis/sentinel.conf || true"
    wait_until(lambda: on_all(hosts, known) == ["4"] * 3, "the sentinels know all servers")
    assert on_all(hosts, "find /var/lib/redis -type f") == [""] * 3
    c1.run("for file in redis sentinel; do head -c 4096 /dev/zero >/etc/redis/$file.conf; done")
    with cut_power(hosts, returning=[c2, c3]):
        wait_until(lambda: sorted(map(redis_role, [c2, c3])) == ["primary", "replica"], "a failover", 120)
    wait_until(lambda: redis_role(c1) == "replica", "the former primary follows", 120)
    wait_for_cluster(hosts)


def turn_off(site):
    c1, c2, c3 = hosts = list(site.hosts.values())
    assert play(site) == 0
    play(site, sf_galera_start_without_one=False)
    for host in (c1, c2):
        host.run("systemctl stop mariadb")
    rows = write(c3)
    on_all([c1, c2], "systemctl start mariadb")
    wait_for_cluster(hosts, rows)
    assert c1.unit("sf-galera-majority", "ActiveState") != "active"


@pytest.mark.timeout(3000)
@pytest.mark.parametrize("release", [12, 13])
def test_majority_starts_alone_and_outlives_a_hanging_disk(release):
    with boot(dict.fromkeys(("c1", "c2", "c3"), release), empty=True) as site:
        form(site)
        refuse_strangers(site)
        stop_in_turn(site)
        start_without_newest_member(site)
        start_with_member_of_earlier_cluster(site)
        hang_disk(site)
        recover_one_of_three(site)
        start_redis_without_its_primary(site)
        turn_off(site)


@pytest.mark.timeout(3000)
def test_three_of_five_start_after_each_of_two_power_cuts():
    with boot(dict.fromkeys(("c1", "c2", "c3", "c4", "c5"), 12), empty=True) as site:
        form(site)
        c1, c2, c3, c4, c5 = hosts = list(site.hosts.values())
        rows = write(c1)
        wait_for_cluster(hosts, rows)
        with cut_power(hosts, returning=[c1, c2, c3]) as off:
            wait_for_cluster([c1, c2, c3], rows)
            wait_until_open([c1, c2, c3])
            rows = write(c1)
            wait_for_cluster([c1, c2, c3], rows)
            with cut_power([c1, c2, c3], returning=[c3]):
                off.close()
                wait_for_cluster([c3, c4, c5], rows)
        wait_for_cluster(hosts, rows)

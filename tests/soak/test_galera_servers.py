"""The role sf_mariadb with Galera on container hosts: forming, TLS, starts without a person, and lost members."""

import contextlib
import itertools
import re

import pytest

from tests.deploy.container_hosts import boot
from tests.deploy.site import wait_until
from tests.soak.galera_site import (
    ANSWERS,
    HANDSHAKE,
    assert_waiting,
    client,
    log_of_this_start,
    on_all,
    play,
    recover,
    sql,
    use_hosts,
    wait_for_cluster,
    write,
)


def stop_in_turn(*hosts):
    """Each member has a row that those before it lack. Return the rows of each."""
    rows = []
    for host in hosts:
        rows.append(write(host))
        host.run("systemctl stop mariadb")
    return rows


def cut_power(hosts):
    with contextlib.ExitStack() as stack:
        for host in hosts:
            stack.enter_context(host.crashed())


def form(site):
    site.write_inventory(sf_mariadb_mode="galera", sf_mariadb_buffer_pool_mb=64, sf_galera_join_seconds=240)
    use_hosts(site, "c1", "c2")
    with pytest.raises(AssertionError, match="needs three or five hosts"):
        play(site)
    use_hosts(site, "c1", "c2", "c3")
    play(site, "--check")
    play(site)
    client(site, "migrate(Database(database['schema']))")
    play(site, "--tags=grants")
    client(site, "namespaces.ensure(Database(database['api']), 'formed')")
    sql(site.hosts["c1"], "CREATE TABLE notes (note CHAR(36) PRIMARY KEY)")
    for host in site.hosts.values():
        assert "formed" in sql(host, "SELECT name FROM namespaces")
        assert "`fleet`.`charges`" in sql(host, "SHOW GRANTS FOR sf_api")
        assert sql(host, "SELECT @@innodb_flush_log_at_trx_commit") == "1"
        files = host.run("ls /etc/mysql/galera").split()
        assert files == ["ca.pem", "cert.pem", "issued.pem", "key.pem", "last.pem", "loaded.pem", "names", "stock"]
    assert play(site) == 0


def refuse_strangers(site):
    c1, c2, c3 = hosts = list(site.hosts.values())

    def answer(port, folder):
        wait_until(lambda: c2.run(f"ss -Hltn sport = {port}"), f"port {port} is open", 120)
        return c2.run(f"python3 - {c2.address} {port} {folder}", stdin=HANDSHAKE)

    assert {folder: answer(4567, folder) for folder in ANSWERS} == ANSWERS
    # The other ports are open only until the donor connects, and any other connection ends that attempt to join.
    c2.run("apt-get install -qq nftables; nft add table inet test")
    c2.run("nft 'add chain inet test in { type filter hook input priority 0; }'")
    for port, folder in itertools.product((4568, 4444), ANSWERS):
        c2.run("systemctl stop mariadb; nft flush chain inet test in")
        wait_for_cluster([c1, c3])
        rows = write(c1)
        c2.run("nft 'add rule inet test in iifname eth0 tcp dport { 4444, 4568 } drop'; systemctl start mariadb")
        assert answer(port, folder) == ANSWERS[folder], (port, folder)
    c2.run("nft delete table inet test")
    wait_for_cluster(hosts, rows)


def restart_members(site):
    c1, c2, c3 = hosts = list(site.hosts.values())
    with c1.crashed():
        wait_for_cluster([c2, c3])
        rows = write(c2)
    wait_for_cluster(hosts, rows)
    for _ in range(5):
        c3.run("systemctl restart mariadb")
        wait_for_cluster(hosts, rows)
    # With a fixed view number, each restart needs one more try than the last.
    assert log_of_this_start(c3).count("New COMPONENT: primary = no") <= 2
    assert "cut off from the majority" not in c3.run("journalctl -u mariadb")


def crash_one_of_two(site):
    c1, c2, c3 = hosts = list(site.hosts.values())
    with c3.crashed():
        wait_for_cluster([c1, c2])
        rows = write(c2)
        with c2.crashed():
            wait_until(lambda: "non-Primary" in c1.run("mariadb -e 'SHOW STATUS'"), "c1 loses the quorum")
        wait_for_cluster([c1, c2], rows)
    wait_for_cluster(hosts, rows)


def start_after_power_cut(site):
    hosts = list(site.hosts.values())
    rows = write(hosts[0])
    cut_power(hosts)
    wait_for_cluster(hosts, rows)


def start_after_clean_stops(site):
    c1, c2, c3 = hosts = list(site.hosts.values())
    rows = write(c1)
    on_all(hosts, "systemctl stop mariadb")
    on_all(hosts, "systemctl start mariadb")
    wait_for_cluster(hosts, rows)

    *_, rows = stop_in_turn(c3, c2, c1)
    on_all([c1, c2], "systemctl start mariadb")
    assert_waiting([c1, c2])
    c3.run("systemctl start mariadb")  # the oldest data, with the highest view number
    wait_for_cluster(hosts, rows)


def await_newest_member(site):
    c1, c2, c3 = hosts = list(site.hosts.values())
    *_, rows = stop_in_turn(c1, c2, c3)
    on_all([c1, c2], "systemctl start mariadb")
    assert_waiting([c1, c2])
    c1.run("! timeout 60 galera_new_cluster")
    assert "refuses galera_new_cluster" in c1.run("journalctl --sync; journalctl -u mariadb")
    c1.run("timeout 60 systemctl restart mariadb")
    use_hosts(site, "c1", "c2")
    with pytest.raises(AssertionError, match="is not Synced"):
        play(site, "--tags=mariadb", sf_galera_join_seconds=5)
    assert_waiting([c1, c2])
    use_hosts(site, "c1", "c2", "c3")
    c3.run("systemctl start mariadb")
    wait_for_cluster(hosts, rows)


def restart_majority_during_partition(site):
    c1, c2, c3 = hosts = list(site.hosts.values())
    with c1.disconnected():
        wait_for_cluster([c2, c3])
        *_, rows = stop_in_turn(c2, c3)
        on_all([c2, c3], "systemctl start mariadb")
        assert_waiting([c2, c3])
    wait_for_cluster(hosts, rows)


def resume_member_after_majority_restarted(site):
    c1, c2, c3 = hosts = list(site.hosts.values())
    since = c2.run("date +%s")
    # This lock delays the kill of c1, so that it meets the others first.
    c1.run("systemd-run --unit delay --property Type=exec flock /var/lib/sf-galera sleep 600")
    with c1.frozen():
        wait_for_cluster([c2, c3])
        *_, rows = stop_in_turn(c2, c3)
        on_all([c2, c3], "systemctl start mariadb")
        assert_waiting([c2, c3])
    wait_until(lambda: "Reversing history" in c3.run(f"journalctl -u mariadb --since @{since}"), "they meet", 120)
    assert c1.run("timeout 5 mariadb fleet -e \"INSERT INTO notes VALUES ('stale')\" || echo refused") == "refused"
    start = c1.unit("mariadb", "InvocationID")
    c1.run("systemctl stop delay")
    wait_until(lambda: c1.unit("mariadb", "InvocationID") != start, "c1 restarts")
    assert_waiting(hosts)
    recover(site, "")
    wait_for_cluster(hosts, rows)


def cut_power_during_copy(site):
    c1, c2, c3 = hosts = list(site.hosts.values())
    rows = write(c1)
    c3.run("/usr/local/sbin/sf-galera erase; systemctl start mariadb")
    wait_until(c3.path("/var/lib/mysql/.sst/ibdata1").exists, "the copy begins", pause_seconds=0.05)
    c3.run("systemctl kill --signal STOP mariadb")
    # The worst case: one file is in place already, and the next boot gives the script's pid to another process.
    c3.run("cd /var/lib/mysql; mv .sst/ibdata1 .; echo 1 > wsrep_sst.pid")
    cut_power([c3, c2, c1])
    wait_for_cluster(hosts, rows)


def cut_power_during_schema_change(site):
    hosts = list(site.hosts.values())
    rows = write(hosts[0])
    sql(hosts[0], "CREATE OR REPLACE TABLE slow (id INT PRIMARY KEY); INSERT INTO slow SELECT seq FROM seq_1_to_10000")
    change = "ALTER TABLE slow ADD hash CHAR(32) AS (MD5(REPEAT(id, 1000000))) STORED"
    hosts[0].run(f"systemd-run mariadb fleet -e '{change}'")
    wait_until(lambda: all("0000-0000" in state for state in on_all(hosts, "cat /var/lib/mysql/grastate.dat")), change)
    cut_power(hosts)
    assert_waiting(hosts)
    recover(site, "")
    wait_for_cluster(hosts, rows)


def lose_newest_disk(site):
    c1, c2, c3 = hosts = list(site.hosts.values())
    _, rows, _ = stop_in_turn(c1, c2, c3)
    c3.run("find /var/lib/mysql -mindepth 1 -delete")
    on_all(hosts, "systemctl start mariadb")
    assert_waiting(hosts)
    recover(site, "")
    wait_for_cluster(hosts, rows)


def lose_newest_member(site):
    c1, c2, c3 = hosts = list(site.hosts.values())
    with pytest.raises(AssertionError, match="c1 still runs Galera"):
        recover(site, "c1")
    stop_in_turn(c2)
    rows, _ = stop_in_turn(c3, c1)
    with c1.crashed():
        with pytest.raises(AssertionError, match="Writes may be lost"):
            recover(site, "c1", confirmed=False)
        recover(site, "c1")
        wait_for_cluster([c2, c3], rows)
        *_, rows = stop_in_turn(c2, c3)
        on_all([c2, c3], "systemctl start mariadb")
        wait_for_cluster([c2, c3], rows)
    # It returns after all. It gives up its own last row, and is awaited again.
    wait_for_cluster(hosts, rows)
    assert c1.address in c2.run("cat /var/lib/sf-galera/awaited")


def remove_and_rebuild_member(site):
    c1, c2, c3 = hosts = list(site.hosts.values())
    use_hosts(site, "c2", "c3")
    with pytest.raises(AssertionError, match="is in the cluster, but not in the group"):
        play(site, "--tags=mariadb")
    c1.run("systemctl stop mariadb; echo damaged > /var/lib/mysql/ibdata1")
    play(site, "--tags=mariadb")
    *_, rows = stop_in_turn(c2, c3)
    on_all([c2, c3], "systemctl start mariadb")
    wait_for_cluster([c2, c3], rows)
    use_hosts(site, "c1", "c2", "c3")
    play(site, "--tags=mariadb", sf_mariadb_rebuild="c1")
    wait_for_cluster(hosts, rows)


def replace_authority(site):
    hosts = list(site.hosts.values())
    c1 = hosts[0]
    rows = write(c1)
    since = c1.run("cp -r /etc/mysql/galera /root/old; date +%s")
    for file in (site.inventory / "secrets").glob("galera-ca.*"):
        file.unlink()
    play(site, sf_tls_new_ca=True)
    wait_for_cluster(hosts, rows)
    assert c1.run(f"python3 - {c1.address} 4567 /root/old", stdin=HANDSHAKE) == "refused"
    for log in on_all(hosts, f"journalctl -u mariadb --since @{since}"):
        assert set(re.findall(r"primary = yes, .* memb_num = (\d)", log)) == {"2", "3"}
    assert play(site, "--check") == 0


@pytest.mark.timeout(3000)
@pytest.mark.parametrize("release", [12, 13])
def test_cluster_starts_by_itself_and_never_from_older_data(release):
    with boot(dict.fromkeys(("c1", "c2", "c3"), release), empty=True) as site:
        form(site)
        restart_members(site)
        crash_one_of_two(site)
        start_after_power_cut(site)
        start_after_clean_stops(site)
        await_newest_member(site)
        restart_majority_during_partition(site)
        resume_member_after_majority_restarted(site)
        cut_power_during_copy(site)
        cut_power_during_schema_change(site)
        lose_newest_disk(site)
        lose_newest_member(site)
        remove_and_rebuild_member(site)
        replace_authority(site)
        refuse_strangers(site)

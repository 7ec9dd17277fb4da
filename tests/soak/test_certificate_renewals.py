"""The checklist's three hosts, with certificates that last minutes. With -s, the tests print what happened.

`checklist_site.py` says how to run them on kept hosts, which get ordinary certificates again at the end.
"""

import contextlib
import json
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from fleet.certificates import parse_chain, read_chain
from tests.deploy.container_hosts import qemu_pids
from tests.deploy.site import inside, wait_until
from tests.soak import checklist_site
from tests.soak.three_hosts import FLOATING_ADDRESS, SMALL_GUEST, ThreeHosts

pytestmark = pytest.mark.timeout(3600)

DAY = 86_400
SHORT_LIVED = {"sf_tls_days": 400 / DAY, "sf_tls_renew_days": 30 / DAY, "sf_tls_stock_days": 1800 / DAY}
FOLDERS = ("/etc/sf/tls", "/etc/mysql/galera", "/etc/pki/libvirt", "/etc/pki/qemu")
# The options with which `openssl s_client` gets each server's certificate.
SERVERS = {
    "sf-api": "-port 13000",
    "MariaDB": "-port 3306 -starttls mysql",
    "Galera": "-port 4567",
    "Redis": "-port 6379",
    "Sentinel": "-port 26379",
    "libvirtd": "-port 16514",
}
NEVER_RESTARTED = ("sf-api", "sf-worker", "mariadb", "redis-server", "libvirtd")
PLACE = "/usr/local/sbin/sf-galera place"
LOAD_PAUSE_SECONDS = 10  # each boot under emulation takes a whole core


def issue(site, **values):
    """Return the number of changes."""
    done = site.play(Path(__file__).with_name("certificates.yml"), "-e", json.dumps(values))
    assert done.returncode == 0, done.output[-4000:]
    return sum(done.counts(name)["changed"] for name in site.hosts)


@pytest.fixture(scope="module")
def fleet():
    with contextlib.ExitStack() as stack:
        site = stack.enter_context(checklist_site.kept_or_new_machines())
        if not checklist_site.is_installed(site):
            checklist_site.install_checklist(site)
        fleet = ThreeHosts(site)
        stack.enter_context(inside(site))
        stack.enter_context(fleet.api)
        fleet.return_to_service()
        fleet.start_guests()
        try:
            issue(site, sf_tls_renew=True, **SHORT_LIVED)
            yield fleet
        finally:
            issue(site)
            for host in fleet.hosts:
                host.run("systemctl start sf-certificates")
        assert issue(site) == 0


def stock_of(host, folder):
    """The paths without their suffix, oldest first."""
    return sorted(path.with_suffix("") for path in host.path(f"{folder}/stock").glob("*.pem"))


def ends_at_position(hosts, position):
    entries = [stock_of(host, folder)[position] for host in hosts for folder in FOLDERS]
    return [read_chain(entry.with_suffix(".pem"))[0].end for entry in entries]


def assert_servers_show_valid_certificates(host):
    for server, options in SERVERS.items():
        shown = host.run(f"timeout 20 openssl s_client -host {host.address} {options} </dev/null | openssl x509")
        [validity] = parse_chain(shown.encode())
        assert validity.start < time.time() < validity.end, f"{server} on {host.name}"


def processes(hosts):
    return [[host.unit(unit, "MainPID") for unit in NEVER_RESTARTED] for host in hosts]


@contextlib.contextmanager
def new_clients(fleet):
    """Fail if a request fails after the client's own retries. Each makes a new handshake."""
    ended = threading.Event()

    def ask():
        count = 0
        while not ended.wait(2):
            with fleet.client(FLOATING_ADDRESS) as client:
                assert len(client.nodes.list()) == 3
            count += 1
        return count

    with ThreadPoolExecutor() as pool:
        asking = pool.submit(ask)
        try:
            yield
        finally:
            ended.set()
        print(f"{asking.result()} new clients were answered")


def test_two_renewals_stop_no_guest_and_fail_no_request(fleet):
    """The load lasts until the first two certificates have expired, so a program that kept either would fail."""
    instances = fleet.api.instances
    second_end = max(ends_at_position(fleet.hosts, 1))
    fencings = fleet.fencings()
    servers = processes(fleet.hosts)
    guests = [qemu_pids(host) for host in fleet.hosts]

    count = 0
    with new_clients(fleet):
        while time.time() < second_end + 30:
            created = instances.create(f"renewal-{count}", **SMALL_GUEST).wait()
            instances.migrate(created).wait(300)
            assert instances.get(created.uuid).node != created.node
            instances.delete(created).wait()
            count += 1
            time.sleep(LOAD_PAUSE_SECONDS)
    print(f"{count} guests were created, migrated and deleted")
    for host in fleet.hosts:
        print(host.run("journalctl --identifier sf-certificates --output short-precise --since -20min"))

    assert [qemu_pids(host) for host in fleet.hosts] == guests
    assert processes(fleet.hosts) == servers
    assert fleet.fencings() == fencings
    first_stock_end = min(ends_at_position(fleet.hosts, -1))
    for host in fleet.hosts:
        assert_servers_show_valid_certificates(host)
        assert fleet.api.get(f"/nodes/{host.name}")["metrics"]["certificate_expiry"] >= first_stock_end
    for guest in fleet.guests:  # their QEMU processes are older than all these certificates
        guest.move_to(fleet.others(guest.host)[0])
        assert guest.is_writing()


def test_member_has_no_turn_while_another_is_not_synced(fleet):
    first, second, _ = fleet.hosts
    assert sorted(host.run(PLACE) for host in fleet.hosts) == ["0 3", "1 3", "2 3"]

    second.run("mariadb -e 'SET GLOBAL wsrep_desync = ON'")
    try:
        assert first.run(f"{PLACE} || echo waits") == "waits"
    finally:
        second.run("mariadb -e 'SET GLOBAL wsrep_desync = OFF'")


def test_host_that_boots_with_expired_certificates_returns_by_itself(fleet):
    host = fleet.hosts[-1]
    for guest in fleet.guests:
        if guest.host is host:
            guest.move_to(fleet.hosts[0])
    wait_until(lambda: time.time() > max(ends_at_position([host], 0)), "the first certificates expire", 600)
    host.run("systemctl stop sf-certificates.timer sf-certificates.service")
    for folder in FOLDERS:
        expired = stock_of(host, folder)[0]
        for name, suffix in (("key.pem", ".key"), ("cert.pem", ".pem"), ("loaded.pem", ".pem")):
            host.path(f"{folder}/{name}").write_bytes(expired.with_suffix(suffix).read_bytes())

    earlier_boot = host.init
    host.run("systemctl reboot", check=False)
    wait_until(lambda: host.init not in {earlier_boot, None}, f"{host.name} boots")
    wait_until(lambda: host.run("systemctl is-active sf-worker", check=False) == "active", "its worker runs")

    fleet.return_to_service()
    assert_servers_show_valid_certificates(host)
    assert host.unit("mariadb", "NRestarts") == host.unit("libvirtd", "NRestarts") == "0"


def test_rotation_discards_the_stock(fleet):
    def stocks():
        entries = [entry for host in fleet.hosts for folder in FOLDERS for entry in stock_of(host, folder)]
        return {entry.with_suffix(suffix).read_text() for entry in entries for suffix in (".key", ".pem")}

    issue(fleet.site)
    stolen_host = fleet.hosts[0]
    stolen = {folder: stock_of(stolen_host, folder)[-1].with_suffix(".pem").read_text() for folder in FOLDERS}
    before = stocks()
    guests = [qemu_pids(host) for host in fleet.hosts]

    def trusting_folders():
        verify = "openssl verify -no_check_time -CAfile {}/ca.pem >&2 && echo trusted || true"
        return [folder for folder in FOLDERS if stolen_host.run(verify.format(folder), stdin=stolen[folder])]

    assert trusting_folders() == list(FOLDERS)

    rotation = fleet.site.play("rotate-secrets.yml")

    assert rotation.returncode == 0, rotation.output[-4000:]
    assert trusting_folders() == []
    assert stocks().isdisjoint(before)
    assert min(ends_at_position(fleet.hosts, -1)) > time.time() + 10 * 365 * DAY
    assert [qemu_pids(host) for host in fleet.hosts] == guests

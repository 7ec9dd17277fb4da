"""The scripts of the role sf_tls."""

import grp
import os
import runpy
import shutil
import socket
import ssl
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path

import pytest

pytestmark = pytest.mark.system

SCRIPTS = Path(__file__).parents[2] / "deploy/ansible/roles/sf_tls/files"
DAY = 86_400
LIFETIME = 730 * DAY
NAMES = "DNS:h1,IP:::1"
TEN_YEARS = 3700 * DAY
tool = runpy.run_path(str(SCRIPTS / "sf-certificates"))


def script(name, *arguments, stdin="", **values):
    command = ["sh", SCRIPTS / name, *arguments]
    done = subprocess.run(command, input=stdin, env=os.environ | values, capture_output=True, text=True, check=False)
    if done.returncode:
        raise RuntimeError(done.stderr)
    return done.stdout.strip()


@dataclass
class Host:
    folder: Path
    authority: Path

    def roll_out(self, lifetime=LIFETIME, **changes):
        """Return whether the host got a new certificate."""
        values = dict.fromkeys(("RENEW", "NEW_CA", "CHECK"), "false")
        values |= {"FOLDER": str(self.folder), "NAMES": NAMES, "RENEW_SECONDS": str(90 * DAY)} | changes
        bundle = self.authority.with_suffix(".pem")
        if request := script("request.sh", CA=bundle.read_text().strip() if bundle.exists() else "", **values):
            signed = self.sign("sign", request, values["NAMES"], lifetime)
            group = grp.getgrgid(os.getgid()).gr_name
            script("install.sh", CA=bundle.read_text().strip(), CERTIFICATE=signed, GROUP=group, **values)
        return bool(request)

    def sign(self, action, requests, names=NAMES, lifetime=LIFETIME):
        return script("authority.sh", self.authority, action, "h1", names, str(lifetime), stdin=requests)

    def step(self, name, *arguments, stdin=""):
        command = [SCRIPTS / "sf-certificates", name, self.folder, *map(str, arguments)]
        return subprocess.run(command, input=stdin, stdout=subprocess.PIPE, text=True, check=True).stdout.strip()

    def request(self, days_later=0, reach=TEN_YEARS, lifetime=LIFETIME):
        return self.step("request", int(time.time()) + days_later * DAY, lifetime, reach)

    def top_up(self, **options):
        """Return the number of new successors."""
        requests = self.request(**options)
        if requests:
            self.step("add", stdin=self.sign("successors", requests))
        return len(requests.splitlines())

    @property
    def stock(self):
        return tool["Stock"](self.folder)

    def switch(self, now, **options):
        """Return the position in the stock of the certificate that is then in use."""
        tool["switch"](self.stock, now, **options)
        return self.stock.entries().index(self.stock.in_use())

    def end_of(self, name):
        return tool["validity_of"](self.folder / name).end

    def is_accepted(self, at):
        """Shake hands with a client whose clock shows that time."""
        server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        server.load_cert_chain(self.folder / "cert.pem", self.folder / "key.pem")
        with socket.create_server(("127.0.0.1", 0)) as listener:
            listener.settimeout(60)
            client = ["openssl", "s_client", "-connect", f"127.0.0.1:{listener.getsockname()[1]}", "-quiet"]
            checks = ["-verify_return_error", "-verify_hostname", "h1", "-CAfile", self.folder / "ca.pem"]
            quiet = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.DEVNULL)
            with subprocess.Popen([*client, *checks, "-attime", str(int(at))], **quiet), listener.accept()[0] as plain:
                try:
                    server.wrap_socket(plain, server_side=True).close()
                except OSError:
                    return False
        return True

    def trusts(self, other):
        command = ["openssl", "verify", "-x509_strict", "-trusted", self.folder / "ca.pem", other.folder / "cert.pem"]
        return subprocess.run(command, capture_output=True, check=False).returncode == 0


@pytest.fixture
def hosts(tmp_path):
    hosts = [Host(tmp_path / name, tmp_path / "my secrets/ca") for name in "abc"]
    assert all(host.roll_out() for host in hosts)
    return hosts


def test_certificate_is_renewed_only_for_a_reason(hosts):
    host = hosts[0]

    assert not host.roll_out()
    assert host.roll_out(RENEW_SECONDS=str(LIFETIME))
    (host.folder / "key.pem").unlink()
    assert host.roll_out()
    assert host.roll_out(NAMES="DNS:h2")
    assert (host.folder / "key.pem").stat().st_mode & 0o777 == 0o640
    assert host.authority.with_suffix(".key").stat().st_mode & 0o777 == 0o600


def test_lost_authority_is_replaced_only_on_request(hosts, tmp_path):
    host = Host(hosts[0].folder, tmp_path / "empty/ca")

    with pytest.raises(RuntimeError, match="lacks the authority"):
        host.roll_out()
    assert host.roll_out(NEW_CA="true")


def test_restarted_rotation_keeps_trust_and_ends_old_certificates(hosts):
    first, second, removed = hosts

    for step, phase in enumerate(("trust", "issue", "trust", "issue", "finish")):
        for host in [first] if step == 1 else [first, second]:
            script("authority.sh", host.authority, phase)
            host.roll_out(RENEW=str(phase == "issue").lower())
            assert first.trusts(second)
            assert second.trusts(first)

    assert not first.trusts(removed)


@pytest.fixture
def programs(tmp_path, monkeypatch):
    """The folder for the scripts that reload the servers and ask Galera. tests/soak runs the real scripts."""
    folder = tmp_path / "programs"
    folder.mkdir()
    monkeypatch.setenv("PATH", f"{folder}:{os.environ['PATH']}")
    install(folder / "sf-reload-certificate", 'echo reloaded >>"$1/reloads"')
    return folder


def install(program, body):
    program.write_text(f"#!/bin/sh\n{body}\n")
    program.chmod(0o755)


@pytest.fixture
def host(tmp_path, programs):
    host = Host(tmp_path / "host", tmp_path / "secrets/ca")
    host.roll_out()
    host.top_up()
    return host


def in_days(days):
    return time.time() + days * DAY


def reloads(host):
    log = host.folder / "reloads"
    return len(log.read_text().splitlines()) if log.exists() else 0


def test_host_is_accepted_for_ten_years_also_by_clocks_that_are_months_off(host):
    keys = set()
    for day in range(90, 3700, 100):
        position = host.switch(in_days(day))
        keys.add((host.folder / "key.pem").read_text())
        assert host.is_accepted(in_days(day - 89)), day
        assert host.is_accepted(in_days(day + 89)), day

    assert len(keys) == position + 1 == reloads(host) + 1
    assert not host.is_accepted(host.end_of("cert.pem") + 1)
    for entry in host.stock.entries():
        assert tool["validity_of"](host.stock.certificate(entry)) == entry
        assert entry.end - entry.start <= 730 * DAY
    assert (host.folder / "key.pem").stat().st_mode & 0o777 == 0o640
    assert (host.folder / "cert.pem").stat().st_mode & 0o777 == 0o644
    assert (host.folder / "stock").stat().st_mode & 0o777 == 0o700


def test_run_tops_up_only_what_is_missing(host):
    assert host.end_of("last.pem") >= in_days(3699)
    assert host.top_up() == 0

    issued = (host.folder / "issued.pem").read_text()
    assert host.switch(in_days(700)) == 1
    assert host.top_up(days_later=700) == 1
    assert host.end_of("last.pem") >= in_days(700 + 3699)
    assert (host.folder / "issued.pem").read_text() == issued


def test_stock_ends_with_its_authority(host):
    host.top_up(reach=3 * TEN_YEARS)

    assert host.end_of("last.pem") == host.end_of("ca.pem")
    assert host.top_up(reach=3 * TEN_YEARS) == 0
    assert host.switch(host.end_of("ca.pem") - DAY) == len(host.stock.entries()) - 1


def test_controller_signs_neither_a_longer_lifetime_nor_beyond_the_authority(host):
    start, end, request = host.request(days_later=700).split()
    authority_end = host.end_of("ca.pem")

    for times in (f"{start} {int(end) + 1}", f"{authority_end - DAY} {authority_end + 1}"):
        with pytest.raises(RuntimeError, match="lasts longer"):
            host.sign("successors", f"{times} {request}\n")


@pytest.mark.parametrize("reason", ["names", "renewal", "rotation"])
def test_new_certificate_discards_the_stock(host, reason):
    old_keys = {key.read_text() for key in host.stock.path.glob("*.key")}
    if reason == "rotation":
        script("authority.sh", host.authority, "trust")

    assert host.roll_out(**{"names": {"NAMES": "DNS:h2"}, "renewal": {"RENEW": "true"}, "rotation": {}}[reason])

    assert not (host.folder / "last.pem").exists()
    assert host.top_up() == len(old_keys) - 1
    assert old_keys.isdisjoint(key.read_text() for key in host.stock.path.glob("*.key"))


def test_host_that_was_off_for_years_or_had_a_wrong_clock_finds_the_right_certificate(host):
    assert host.switch(in_days(2000)) == 3
    assert host.is_accepted(in_days(2000))
    assert host.switch(0) == 3
    assert host.switch(in_days(9000)) == 3
    assert host.switch(in_days(0)) == 0
    assert host.is_accepted(in_days(0))
    # A small step back is no reason for two more reloads.
    assert [host.switch(in_days(day)) for day in (641, 639)] == [1, 1]


def test_failed_reload_is_repeated_and_stays_visible(host, programs):
    first_end = host.end_of("cert.pem")
    working = (programs / "sf-reload-certificate").read_text()
    install(programs / "sf-reload-certificate", "exit 1")

    with pytest.raises(subprocess.CalledProcessError):
        host.switch(in_days(641))
    assert host.top_up() == 0
    assert host.end_of("loaded.pem") == first_end < host.end_of("cert.pem")

    (programs / "sf-reload-certificate").write_text(working)
    assert [host.switch(in_days(day)) for day in (642, 643)] == [1, 1]
    assert host.end_of("loaded.pem") == host.end_of("cert.pem")
    assert reloads(host) == 1


def test_run_replaces_a_successor_only_if_it_could_not_be_loaded(host, programs):
    # With another lifetime, a successor can be valid today.
    host.roll_out(RENEW="true", lifetime=100 * DAY)
    host.top_up()
    shutil.copytree(host.folder, host.folder.with_name("stuck"))
    stuck = Host(host.folder.with_name("stuck"), host.authority)
    assert host.switch(in_days(80)) == 1
    install(programs / "sf-reload-certificate", "exit 1")
    with pytest.raises(subprocess.CalledProcessError):
        stuck.switch(in_days(80))

    assert not host.roll_out()
    assert stuck.roll_out()
    stuck.top_up()
    assert not stuck.roll_out()


@pytest.mark.parametrize("day", [0, 641])
def test_crash_between_key_and_certificate_is_repaired(host, day):
    shutil.copyfile(host.stock.key(host.stock.entries()[1]), host.folder / "key.pem")

    host.switch(in_days(day))

    assert host.is_accepted(in_days(day))


def test_damaged_successor_is_not_used_and_the_next_run_replaces_it(host):
    host.stock.key(host.stock.entries()[1]).write_text("damaged")

    with pytest.raises(ValueError, match="damaged"):
        host.switch(in_days(641))
    assert host.is_accepted(in_days(641))

    assert host.top_up() > 0
    assert host.switch(in_days(641)) == 1
    assert all(later.start < earlier.end for earlier, later in pairwise(host.stock.entries()))


def test_certificate_that_something_else_has_put_there_stays(host, tmp_path):
    other = Host(tmp_path / "other", host.authority)
    other.roll_out()
    for name in ("cert.pem", "key.pem"):
        shutil.copy(other.folder / name, host.folder)

    tool["switch"](host.stock, in_days(641))

    assert (host.folder / "cert.pem").read_text() == (other.folder / "cert.pem").read_text()
    assert not (host.folder / "last.pem").exists()


def test_host_of_0_4_0_keeps_its_certificate_and_gets_successors(hosts, programs):
    host = hosts[0]
    (host.folder / "issued.pem").unlink()
    certificate = host.folder / "cert.pem"
    before = (certificate.read_text(), certificate.stat().st_mtime_ns)

    assert not host.roll_out()
    assert host.top_up() > 0

    for file in (certificate, host.folder / "issued.pem"):  # the roles restart servers by content or by time
        assert (file.read_text(), file.stat().st_mtime_ns) == before
    assert host.switch(in_days(0)) == reloads(host) == 0


def test_two_runs_at_once_leave_one_sound_stock(hosts):
    host = hosts[0]
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda _: host.top_up(), range(2)))

    assert host.top_up() == 0
    assert len(host.stock.entries()) == 7


def test_successors_of_a_replaced_certificate_are_refused(hosts):
    host = hosts[0]
    signed = host.sign("successors", host.request())
    host.roll_out(RENEW="true")
    host.request()

    with pytest.raises(subprocess.CalledProcessError):
        host.step("add", stdin=signed)
    assert len(host.stock.entries()) == 1


def test_galera_members_take_turns_while_all_are_synced(host, programs):
    in_use = host.stock.in_use()
    hours = [in_days(641) + hour * 3600 for hour in range(12)]
    turns = []
    for position in range(3):
        install(programs / "sf-galera", f"echo {position} 3")
        turns.append([now for now in hours if tool["is_members_turn"](in_use, now)])

    assert [len(moments) for moments in turns] == [3, 3, 3]
    assert len({now for moments in turns for now in moments}) == 9
    assert host.switch(turns[0][0], in_turns=True) == 0
    assert host.switch(turns[2][0], in_turns=True) == 1


def test_galera_member_waits_for_the_others_until_the_expiry_is_near(host, programs):
    install(programs / "sf-galera", "exit 1")

    assert {host.switch(in_days(684) + hour * 3600, in_turns=True) for hour in range(12)} == {0}
    assert host.switch(in_days(686), in_turns=True) == 1

"""The scripts of the role sf_tls."""

import grp
import os
import subprocess
from dataclasses import dataclass
from pathlib import Path

import pytest

pytestmark = pytest.mark.system

SCRIPTS = Path(__file__).parents[2] / "deploy/ansible/roles/sf_tls/files"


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

    def roll_out(self, **changes):
        """Return whether the host got a new certificate."""
        values = dict.fromkeys(("RENEW", "NEW_CA", "CHECK"), "false")
        values |= {"FOLDER": str(self.folder), "NAMES": "DNS:h1,IP:::1", "RENEW_DAYS": "90"} | changes
        bundle = self.authority.with_suffix(".pem")
        if request := script("request.sh", CA=bundle.read_text().strip() if bundle.exists() else "", **values):
            signed = script("authority.sh", self.authority, "sign", "h1", values["NAMES"], "100", stdin=request)
            group = grp.getgrgid(os.getgid()).gr_name
            script("install.sh", CA=bundle.read_text().strip(), CERTIFICATE=signed, GROUP=group, **values)
        return bool(request)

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
    assert host.roll_out(RENEW_DAYS="101")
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

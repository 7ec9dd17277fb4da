"""Runs on the controller, and revokes the certificates of hosts that are gone. Prints JSON.

    register.py AUTHORITY meet HOST       reads the output of serials.sh on that host
    register.py AUTHORITY keep HOST...    revokes the certificates of all other hosts

| file | content |
|---|---|
| AUTHORITY.issued | HOST SERIAL ISSUER for each certificate; authority.sh adds those that it signs |
| AUTHORITY.revoked | the revoked ones of these lines |
| AUTHORITY.crl | the signed list. Each signature differs, so it is signed again only if its serials change. |

Hosts check only serial numbers, so a new host under an old name does not revive the old host's certificates.
"""

import fcntl
import hashlib
import json
import os
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Collection
from pathlib import Path
from typing import NamedTuple

NAME_MAX = 64  # of a certificate's common name
AUTHORITY_DAYS = 7300
BACKDATING_SECONDS = 3600  # a host's clock may be behind
COMMAND_SECONDS_MAX = 60
REPORTED = re.compile(r"^((?:[0-9A-F]{2}){1,20}) ([0-9a-f]{8})$", re.MULTILINE)
CERTIFICATE = re.compile(r"-----BEGIN CERTIFICATE-----.*?-----END CERTIFICATE-----", re.DOTALL)


class Entry(NamedTuple):
    host: str
    serial: str
    issuer: str  # OpenSSL's hash of the authority's name, which has a random part


def openssl(*arguments: str | Path, stdin: str = "", folder: str | None = None) -> str:
    command = ["/usr/bin/env", "openssl", *arguments]
    return subprocess.run(
        command, input=stdin, stdout=subprocess.PIPE, text=True, check=True, cwd=folder, timeout=COMMAND_SECONDS_MAX
    ).stdout


def replace(path: Path, text: str) -> None:
    draft = path.with_name(f"{path.name}.draft")
    with draft.open("w") as file:
        file.write(text)
        file.flush()
        os.fsync(file.fileno())
    draft.rename(path)


class Register:
    def __init__(self, authority: str) -> None:
        self.authority = authority
        self.is_changed = False

    def path(self, suffix: str) -> Path:
        return Path(f"{self.authority}.{suffix}")

    def read(self, suffix: str) -> set[Entry]:
        lines = self.path(suffix).read_text().splitlines() if self.path(suffix).exists() else []
        return {Entry(*line.split()) for line in lines if len(line.split()) == len(Entry._fields)}

    def add(self, suffix: str, entries: set[Entry]) -> None:
        known = self.read(suffix)
        if entries - known:
            replace(self.path(suffix), "".join(f"{' '.join(entry)}\n" for entry in sorted(known | entries)))
            self.is_changed = True

    def authorities_in(self, suffix: str) -> set[str]:
        certificates = CERTIFICATE.findall(self.path(suffix).read_text())
        return {openssl("x509", "-noout", "-subject_hash", stdin=certificate).strip() for certificate in certificates}

    def meet(self, host: str, report: str) -> bool:
        """Return whether the host holds a revoked certificate, and so needs a new one."""
        held = {Entry(host, serial, issuer) for serial, issuer in REPORTED.findall(report)}
        issued = self.read("issued")
        earlier = {entry for entry in issued if entry.host == host}
        if earlier.isdisjoint(held):  # it was reinstalled, and its old disk may be anywhere
            self.add("revoked", earlier)
        known_serials = {entry.serial for entry in issued}
        # stored(0.5.0): it recorded no certificates
        self.add("issued", {entry for entry in held if entry.serial not in known_serials})
        revoked_serials = {entry.serial for entry in self.read("revoked")}
        return any(entry.serial in revoked_serials for entry in held)

    def keep(self, hosts: Collection[str]) -> set[Entry]:
        """Return the revoked certificates whose authority the hosts still trust."""
        self.add("revoked", {entry for entry in self.read("issued") if entry.host not in hosts})
        trusted = self.authorities_in("pem")
        return {entry for entry in self.read("revoked") if entry.issuer in trusted}

    def signed_list(self, revoked: set[Entry]) -> str:
        """Return the list of the authority that signs, or nothing if that authority has revoked no certificate."""
        signers = self.authorities_in("key")
        serials = sorted({entry.serial for entry in revoked if entry.issuer in signers})
        if not serials:
            return ""
        digest = hashlib.sha256(" ".join(serials).encode()).hexdigest()
        path = self.path("crl")
        if not (path.exists() and path.read_text().startswith(digest)):
            replace(path, f"{digest}\n{self.sign(serials)}")
            self.is_changed = True
        return path.read_text().partition("\n")[2]

    def sign(self, serials: list[str]) -> str:
        moment = time.strftime("%y%m%d%H%M%SZ", time.gmtime(time.time() - BACKDATING_SECONDS))
        key = self.path("key").absolute()
        with tempfile.TemporaryDirectory() as folder:
            Path(folder, "config").write_text("[fleet]\ndatabase = index\nunique_subject = no\ndefault_md = sha256\n")
            Path(folder, "index").write_text("".join(f"R\t{moment}\t{moment}\t{one}\tunknown\t/\n" for one in serials))
            signer = ("-config", "config", "-name", "fleet", "-keyfile", key, "-cert", key)
            validity = ("-crl_lastupdate", moment, "-crldays", str(AUTHORITY_DAYS))
            return openssl("ca", "-gencrl", *signer, *validity, folder=folder)


def main(authority: str, action: str, *names: str) -> dict[str, object]:
    register = Register(authority)
    hosts = [name[:NAME_MAX] for name in names]
    answer: dict[str, object] = {"is_changed": False, "is_revoked": False, "revoked_hosts": [], "list": ""}
    if not register.path("pem").exists():
        return answer
    os.umask(0o077)
    fcntl.flock(os.open(Path(authority).parent, os.O_RDONLY), fcntl.LOCK_EX)  # as authority.sh does
    if action == "meet":
        answer["is_revoked"] = register.meet(hosts[0], sys.stdin.read())
    else:
        revoked = register.keep(hosts)
        answer["revoked_hosts"] = sorted({entry.host for entry in revoked})
        answer["list"] = register.signed_list(revoked)
    return answer | {"is_changed": register.is_changed}


if __name__ == "__main__":
    json.dump(main(*sys.argv[1:]), sys.stdout)

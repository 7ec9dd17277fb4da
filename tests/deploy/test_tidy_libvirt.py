"""The role's script that removes libvirt's logs and AppArmor profiles of former domains."""

import gzip
import os
import subprocess
import time
from dataclasses import dataclass
from pathlib import Path
from uuid import uuid4

import pytest

SCRIPT = Path(__file__).parents[2] / "deploy/ansible/roles/sf/files/sf-tidy-libvirt"


@dataclass
class Host:
    folder: Path

    def started(self, name: str, uuid: str, *, days_ago: int) -> None:
        """Leave what libvirt leaves of a domain that has run."""
        log = self.folder / "logs" / f"{name}.log"
        with log.open("a") as file:
            file.write(f"-name guest={name},debug-threads=on \\\n-uuid {uuid} \\\n-display none \\\n")
        then = time.time() - days_ago * 86_400
        os.utime(log, (then, then))
        (self.folder / "profiles" / f"libvirt-{uuid}").touch()

    def tidy(self, virsh: str) -> int:
        (self.folder / "virsh").write_text(f"#!/bin/sh\n{virsh}\n")
        (self.folder / "virsh").chmod(0o755)
        environment = {"PATH": f"{self.folder}:{os.defpath}"}
        command = [SCRIPT, "logs", "profiles", "tpm-logs"]
        return subprocess.run(command, cwd=self.folder, env=environment, check=False).returncode

    def files(self) -> set[str]:
        return {path.name for path in self.folder.glob("*/*")}


@pytest.fixture
def host(tmp_path: Path) -> Host:
    (tmp_path / "logs").mkdir()
    (tmp_path / "profiles").mkdir()
    (tmp_path / "tpm-logs").mkdir()
    return Host(tmp_path)


def test_only_the_files_of_fleets_former_domains_go(host: Host) -> None:
    stopped, just_deleted, foreign, deleted, reader, probe = (str(uuid4()) for _ in range(6))
    host.started(stopped, stopped, days_ago=100)
    host.started(just_deleted, just_deleted, days_ago=6)
    host.started("mail", foreign, days_ago=100)
    (host.folder / "tpm-logs" / f"{stopped}-swtpm.log").touch()
    kept = host.files()
    (host.folder / "tpm-logs" / f"{deleted}-swtpm.log").touch()
    host.started(deleted, deleted, days_ago=8)
    host.started(f"fleet-fork-{deleted}", reader, days_ago=8)
    host.started(f"fleet-probe-{probe}", probe, days_ago=8)

    assert host.tidy(f"echo {stopped}") == 0

    assert host.files() == kept


def test_reader_in_use_keeps_only_its_latest_profile(host: Host) -> None:
    rotated, earlier, latest = (str(uuid4()) for _ in range(3))
    host.started("fleet-fork-a", rotated, days_ago=0)
    log = host.folder / "logs/fleet-fork-a.log"
    log.with_suffix(".log.2.gz").write_bytes(gzip.compress(log.read_bytes()))
    log.unlink()
    host.started("fleet-fork-a", earlier, days_ago=0)
    host.started("fleet-fork-a", latest, days_ago=0)

    assert host.tidy("true") == 0

    assert host.files() == {"fleet-fork-a.log", "fleet-fork-a.log.2.gz", f"libvirt-{latest}"}


def test_nothing_goes_while_libvirt_does_not_answer(host: Host) -> None:
    uuid = str(uuid4())
    host.started(uuid, uuid, days_ago=100)

    assert host.tidy("exit 1") == 1

    assert host.files() == {f"{uuid}.log", f"libvirt-{uuid}"}

"""A rig with a repository of restic in a folder, and the `fleet ctl offsite` of its control host."""

import hashlib
import json
import os
import subprocess
from dataclasses import dataclass
from pathlib import Path

import pytest

from fleet.cli import app
from fleet.config.shell_file import write_shell_file
from tests.provision import MARIADB_DUMP, RESTIC, required
from tests.support.rigs.sites import Outage

PASSWORD = "of the repository"


@dataclass
class Offsite:
    site: Outage
    capsys: pytest.CaptureFixture[str]

    @property
    def repository(self) -> Path:
        return self.site.folder / "repository"

    @property
    def variables(self) -> dict[str, str]:
        return {"RESTIC_REPOSITORY": str(self.repository), "RESTIC_PASSWORD": PASSWORD}

    def configure(self, **changes: str) -> None:
        write_shell_file(self.site.folder / "secrets/offsite", self.variables | changes)

    def command(self, *words: str | Path, status: int = 0) -> dict:
        self.capsys.readouterr()
        ended = app.run(["--json", "ctl", "offsite", *map(str, words)])
        output = self.capsys.readouterr()
        assert ended == status, output
        return json.loads(output.out[output.out.index("{") :]) if output.out else {}

    def refusal(self, *words: str | Path) -> str:
        return self.command(*words, status=1)["detail"]

    def restic(self, *arguments: str | Path) -> str:
        environment = os.environ | self.variables
        return subprocess.run(
            ["restic", *arguments], env=environment, capture_output=True, text=True, check=True
        ).stdout

    def damage(self, content: bytes) -> None:
        """Overwrite the blob of a small file in its pack."""
        blob_id = hashlib.sha256(content).hexdigest()
        indexes = [self.restic("cat", "index", name) for name in self.restic("list", "index", "--quiet").split()]
        packs = [pack for index in indexes for pack in json.loads(index)["packs"]]
        [(pack_id, blob)] = [(pack["id"], blob) for pack in packs for blob in pack["blobs"] if blob["id"] == blob_id]
        path = self.repository / "data" / pack_id[:2] / pack_id
        path.chmod(0o600)
        with path.open("r+b") as file:
            file.seek(blob["offset"])
            file.write(bytes(blob["length"]))

    def stored_files(self) -> set[Path]:
        return {path for path in self.repository.rglob("*") if path.is_file()}


@pytest.fixture
def offsite(site, monkeypatch, capsys):
    for need in (MARIADB_DUMP, RESTIC):
        program = required(need)
        for name, value in program.environment().items():
            monkeypatch.setenv(name, value)
        monkeypatch.setenv("PATH", str(program.path.parent), prepend=os.pathsep)
    (site.folder / "secrets").mkdir()
    (site.folder / "config").touch()
    (site.folder / "admin.key").write_text("the admin's key")
    own = {
        "FLEET_CONFIG": site.folder / "config",
        "FLEET_ADMIN_KEY_FILE": site.folder / "admin.key",
        "RESTIC_CACHE_DIR": site.folder / "cache",
    }
    for name, value in (site.environment | own).items():
        monkeypatch.setenv(name, str(value))
    made = Offsite(site, capsys)
    made.configure()
    return made

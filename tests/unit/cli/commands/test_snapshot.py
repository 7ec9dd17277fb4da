"""How the command line shows a snapshot."""

from types import SimpleNamespace

import pytest

from fleet.cli import app
from fleet.cli.commands.snapshot import _show
from fleet.cli.printing.output import Output, OutputFormat
from tests.support.api.ended_work import UUID, ended_work


@pytest.mark.parametrize(("imported", "shown"), [(False, "1 GiB in pool default, 512"), (True, "1 GiB, 512")])
def test_imported_disk_has_no_pool(imported: bool, shown: str, capsys) -> None:
    disk = {"size_gb": 1, "pool": "default", "size_bytes": 512, "sha256": "ab"}
    disks = [disk | {"name": "root"}, disk | {"name": "data"}]
    snapshot = {"imported": imported, "disks": disks, "left_out": [], "damaged_files": []}
    snapshot |= {"freeze_problem": None, "expires_at": None}

    _show(SimpleNamespace(output=Output(OutputFormat.HUMAN)), snapshot)

    assert shown in capsys.readouterr().out


def test_create_warns_of_a_failed_freeze_and_succeeds(monkeypatch, capsys) -> None:
    monkeypatch.setenv("FLEET_KEY", "unused")
    ended_work(monkeypatch).snapshot["freeze_problem"] = "the hook has failed"

    assert app.run(["--json", "snapshot", "create", UUID, "--wait"]) == 0

    assert "the freeze failed: the hook has failed" in " ".join(capsys.readouterr().err.split())

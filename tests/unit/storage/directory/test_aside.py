"""Disks that are set aside survive a kill at each step, in both directions."""

from contextlib import suppress
from pathlib import Path
from unittest.mock import patch

import pytest

from fleet.model.disks import ROOT
from fleet.storage.directory.aside import AsideFolder

ORIGINALS = {"disk.qcow2": "old", "nvram.fd": "old", "data.logs.qcow2": "old"}


def contents(folder: Path) -> dict[str, str]:
    return {path.name: path.read_text() for path in folder.glob("[!.]*")}


@pytest.mark.parametrize("syncs", range(6))
def test_repeats_never_take_a_replacement_for_the_original(tmp_path: Path, syncs: int) -> None:
    folder = tmp_path / "guest"
    folder.mkdir()
    for name, content in ORIGINALS.items():
        (folder / name).write_text(content)
    aside = AsideFolder(folder, "evacuated")

    def kill_and_repeat(step) -> None:
        with patch("os.fsync", side_effect=[*[None] * syncs, InterruptedError]), suppress(InterruptedError):
            step(ROOT)
        step(ROOT)

    kill_and_repeat(aside.take)
    for name in ("disk.own.qcow2", "nvram.fd"):
        (folder / name).write_text("new")
    aside.take(ROOT)
    assert contents(aside.path) == {"disk.qcow2": "old", "nvram.fd": "old"}

    kill_and_repeat(aside.give_back)
    assert contents(folder) == ORIGINALS
    assert not aside.path.exists()


def test_variables_that_stayed_outlast_the_return_of_the_root_disk(tmp_path: Path) -> None:
    folder = tmp_path / "guest"
    folder.mkdir()
    for name, content in ORIGINALS.items():
        (folder / name).write_text(content)
    aside = AsideFolder(folder, "moved")

    aside.take(ROOT, with_variables=False)
    assert contents(aside.path) == {"disk.qcow2": "old"}
    aside.give_back(ROOT)

    assert contents(folder) == ORIGINALS

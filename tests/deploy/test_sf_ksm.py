"""The role's script sf-ksm, on copies of the kernel's files."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.deploy.roots import PLAYBOOKS

SCRIPT = PLAYBOOKS / "roles/sf_hypervisor/files/sf-ksm"
# Replaces `sleep`, so that the script does one round for each line of its input.
STEP = "#!/bin/sh\necho round\nread -r _\n"


class Tuner:
    def __init__(self, folder: Path, process: subprocess.Popen[str]) -> None:
        self.folder = folder
        self.process = process
        self.wait_for_round()

    def wait_for_round(self) -> None:
        assert "round\n" in iter(self.process.stdout.readline, "")

    def is_merging_with(self, available_kb: int, huge_pages_kb: int = 0) -> bool:
        write_meminfo(self.folder, available_kb, huge_pages_kb)
        print(file=self.process.stdin, flush=True)
        self.wait_for_round()
        return {"0\n": False, "1\n": True}[(self.folder / "run").read_text()]


def write_meminfo(folder: Path, available_kb: int, huge_pages_kb: int = 0) -> None:
    (folder / "meminfo").write_text(
        f"MemTotal: 1000 kB\nMemAvailable: {available_kb} kB\nHugetlb: {huge_pages_kb} kB\n"
    )


@contextmanager
def started(folder: Path) -> Iterator[Tuner]:
    for name, text in {"run": "0\n", "pages_to_scan": "100\n", "sleep": STEP}.items():
        (folder / name).write_text(text)
    (folder / "sleep").chmod(0o755)
    write_meminfo(folder, 900)
    with subprocess.Popen(
        ["sh", SCRIPT, folder, folder / "meminfo"],
        env={"PATH": f"{folder}:{os.defpath}"},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as process:
        yield Tuner(folder, process)


def test_merging_starts_below_a_fifth_and_stops_at_a_quarter(tmp_path: Path) -> None:
    with started(tmp_path) as tuner:
        merging = [tuner.is_merging_with(available_kb) for available_kb in (200, 199, 249, 250, 210)]

    assert merging == [False, True, True, False, False]


def test_pool_of_huge_pages_is_no_shortage(tmp_path: Path) -> None:
    with started(tmp_path) as tuner:
        assert not tuner.is_merging_with(150, huge_pages_kb=800)
        assert tuner.is_merging_with(30, huge_pages_kb=800)


@pytest.mark.parametrize(("advisor", "pages"), [(None, 1250), ("[none] scan-time", 1250), ("none [scan-time]", 100)])
def test_scan_rate_is_raised_unless_the_kernel_chooses_it(tmp_path: Path, advisor: str | None, pages: int) -> None:
    if advisor is not None:
        (tmp_path / "advisor_mode").write_text(advisor)

    with started(tmp_path):
        assert int((tmp_path / "pages_to_scan").read_text()) == pages

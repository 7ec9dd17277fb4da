"""The `dev` script: its output, and when it reinstalls."""

import importlib.machinery
import importlib.util
import subprocess
import sys
from pathlib import Path
from types import ModuleType

import pytest

from tests.tidy.linters import SKIPPED

ROOT = Path(__file__).resolve().parents[2]
COMMANDS = ("demo", "run", "test", "check", "soak", "bench", "install")


@pytest.fixture(scope="module")
def dev() -> ModuleType:
    loader = importlib.machinery.SourceFileLoader("dev_under_test", str(ROOT / "dev"))
    spec = importlib.util.spec_from_loader(loader.name, loader)
    assert spec is not None
    module = importlib.util.module_from_spec(spec)
    writes, sys.dont_write_bytecode = sys.dont_write_bytecode, True
    try:
        loader.exec_module(module)
    finally:
        sys.dont_write_bytecode = writes
    return module


def started(*arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, str(ROOT / "dev"), *arguments], capture_output=True, text=True, timeout=120, check=False
    )


@pytest.mark.parametrize("arguments", [[], ["help"], ["-h"], ["--help"]])
def test_lists_commands_without_installing(arguments: list[str]) -> None:
    shown = started(*arguments)

    assert shown.returncode == 0
    assert [name for name in COMMANDS if f"\n  {name} " not in shown.stdout] == []


def test_unknown_command_is_usage_error() -> None:
    refused = started("demmo")

    assert refused.returncode == 2
    assert "'demmo'" in refused.stderr


def test_make_forwards_every_command() -> None:
    assert f"COMMANDS := {' '.join(COMMANDS)}" in (ROOT / "Makefile").read_text()


def test_nothing_is_installed_twice(dev: ModuleType) -> None:
    wanted = dev.wanted_stamp()

    assert dev.is_ready(dict(wanted), wanted, dev.RUN)
    assert dev.is_ready(dict(wanted), wanted, dev.ALL)


def test_test_install_covers_demo_but_not_vice_versa(dev: ModuleType) -> None:
    wanted = dev.wanted_stamp()
    only_all = {key: value for key, value in wanted.items() if key != dev.RUN}
    only_run = {key: value for key, value in wanted.items() if key != dev.ALL}

    assert dev.is_ready(only_all, wanted, dev.RUN)
    assert dev.is_ready(only_run, wanted, dev.RUN)
    assert not dev.is_ready(only_run, wanted, dev.ALL)


@pytest.mark.parametrize("key", ["place", "project"])
def test_moved_or_changed_tree_is_installed_again(dev: ModuleType, key: str) -> None:
    wanted = dev.wanted_stamp()

    assert not dev.is_ready({**wanted, key: "other"}, wanted, dev.RUN)


def test_interrupted_install_does_not_count_as_complete(dev: ModuleType) -> None:
    wanted = dev.wanted_stamp()

    assert not dev.is_ready({"place": wanted["place"]}, wanted, dev.RUN)


def test_each_pin_keeps_its_marker_and_its_hashes(dev: ModuleType) -> None:
    requirements = "a==1 ; os_name=='nt' \\\n    --hash=1 \\\n    --hash=2\nb==2 \\\n    --hash=3\n"

    pins = [pin.split() for pin in dev.pins_of(requirements)]

    assert pins == [["a==1", ";", "os_name=='nt'", "--hash=1", "--hash=2"], ["b==2", "--hash=3"]]


def test_check_that_fails_without_output_fails_the_command(
    dev: ModuleType, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(ROOT)
    monkeypatch.setattr(dev, "CHECKS", [("bad", ["/bin/false"]), ("good", ["/bin/true"])])

    assert dev.check() == 1
    assert capsys.readouterr().out.endswith("1 of 2 checks failed: bad\n")


def test_skipped_check_shows_its_reason_and_does_not_fail_the_command(
    dev: ModuleType, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(ROOT)
    monkeypatch.setattr(dev, "CHECKS", [("absent", ["/bin/sh", "-c", f"echo install it; exit {SKIPPED}"])])

    assert dev.check() == 0
    shown = capsys.readouterr().out
    assert shown.startswith("SKIP  absent")
    assert shown.endswith("--- absent ---\ninstall it\n")

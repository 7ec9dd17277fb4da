"""A missing program is reported by name: a skip locally, a failure in CI."""

import os
from pathlib import Path

import pytest

from tests.provision import MARIADB, REDIS, Missing, Need, Program, cannot_run, find, required

NOWHERE = Need(
    name="Nowhere",
    commands=("no-such-program-here",),
    packages=("no-such-package",),
    override="FLEET_TEST_NOWHERE",
    serves="nothing",
)


@pytest.fixture
def only_programs(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Path:
    """The one folder in which programs are found."""
    monkeypatch.setattr("tests.provision.SYSTEM_FOLDERS", ())
    monkeypatch.setattr("tests.provision.UNPACKED", tmp_path)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.delenv(MARIADB.override, raising=False)
    monkeypatch.delenv(REDIS.override, raising=False)
    return tmp_path


@pytest.mark.parametrize(
    ("manager", "remedy"), [("apt-get", "apt-get install no-such-package"), ("dnf", "Nowhere from your distribution")]
)
def test_missing_program_is_reported_with_remedy(manager: str, remedy: str, only_programs: Path) -> None:
    (only_programs / manager).touch(mode=0o755)

    found = find(NOWHERE)

    assert isinstance(found, Missing)
    assert "no-such-program-here" in str(found)
    assert remedy in str(found)


def test_mysql_is_not_taken_for_mariadb(only_programs: Path) -> None:
    (only_programs / "mysqld").touch(mode=0o755)

    assert isinstance(find(MARIADB), Missing)


@pytest.mark.parametrize(("variable", "outcome"), [("", pytest.skip.Exception), ("true", pytest.fail.Exception)])
def test_missing_program_skips_for_developer_and_fails_in_ci(
    variable: str, outcome: type[BaseException], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("CI", variable)

    with pytest.raises(outcome, match="no-such-program-here"):
        required(NOWHERE)
    with pytest.raises(outcome, match="no chroot here"):
        cannot_run("no chroot here")


def test_configured_program_overrides_installed_one(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    server = tmp_path / "usr/sbin/mariadbd"
    server.parent.mkdir(parents=True)
    server.touch()
    libraries = tmp_path / "usr/lib/x86_64-linux-gnu"
    libraries.mkdir(parents=True)
    monkeypatch.setenv(MARIADB.override, str(server))

    found = find(MARIADB)

    assert found == Program(path=server, source=MARIADB.override, library_path=str(libraries))
    assert found.folder == tmp_path / "usr"
    assert found.environment()["LD_LIBRARY_PATH"].split(":")[0] == str(libraries)


def test_missing_configured_program_fails_without_fallback(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(REDIS.override, "/nowhere/redis-server")

    found = find(REDIS)

    assert isinstance(found, Missing)
    assert "/nowhere/redis-server" in str(found)


@pytest.mark.usefixtures("only_programs")
def test_redis_falls_back_to_wheel() -> None:
    found = find(REDIS)

    assert isinstance(found, Program)
    assert found.source == "wheel"
    assert os.access(found.path, os.X_OK)

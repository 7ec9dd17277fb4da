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


def test_missing_program_is_reported_with_remedy() -> None:
    found = find(NOWHERE)

    assert isinstance(found, Missing)
    assert "no-such-program-here" in str(found)
    assert "apt-get install no-such-package" in str(found)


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


def test_redis_falls_back_to_wheel(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr("tests.provision.SYSTEM_FOLDERS", ())
    monkeypatch.setattr("tests.provision.UNPACKED", tmp_path)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.delenv(REDIS.override, raising=False)

    found = find(REDIS)

    assert isinstance(found, Program)
    assert found.source == "wheel"
    assert os.access(found.path, os.X_OK)

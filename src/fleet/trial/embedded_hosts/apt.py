"""Asking apt and downloading with it, without root."""

import os
import re
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from fleet.trial.embedded_hosts.requirements import CannotRunHosts

STEP_SECONDS_MAX: Final = 180
DOWNLOAD_SECONDS_MAX: Final = 900


class Apt:
    """It reads the machine's sources, and keeps its lists in `folder`. Each method raises `CannotRunHosts`."""

    def __init__(self, folder: Path) -> None:
        for name in ("lists/partial", "archives/partial"):
            (folder / name).mkdir(parents=True)
        options = {
            "Dir::State::lists": folder / "lists",
            "Dir::Cache": folder,
            "Dir::Cache::pkgcache": "pkgcache.bin",  # container images turn it off, and each call then parses the lists
            "Debug::NoLocking": 1,
            "APT::Sandbox::User": "root",
            "Acquire::Retries": 2,
            "Acquire::http::Timeout": 30,
        }
        self._flags = [word for name, value in options.items() for word in ("-o", f"{name}={value}")]

    def update(self) -> None:
        output(["apt-get", *self._flags, "update", "-qq", "-o", "APT::Update::Error-Mode=any"], STEP_SECONDS_MAX)

    def offered(self, names: Sequence[str]) -> set[str]:
        policy = output(["apt-cache", *self._flags, "policy", *names], STEP_SECONDS_MAX)
        return set(re.findall(r"^(\S+):\n.*\n +Candidate: \d", policy, re.MULTILINE))

    def dependencies(self, names: Sequence[str], prefix: str) -> list[str]:
        """Return those of the direct dependencies whose name begins with `prefix`."""
        listing = output(["apt-cache", *self._flags, "depends", *names], STEP_SECONDS_MAX)
        return re.findall(rf"Depends: ({prefix}\S+)", listing)

    def would_install(self, *arguments: str) -> list[str]:
        command = ["apt-get", *self._flags, "install", "-s", "--no-install-recommends", *arguments]
        return re.findall(r"^Inst (\S+)", output(command, STEP_SECONDS_MAX), re.MULTILINE)

    def download(self, names: Sequence[str], folder: Path) -> None:
        output(["apt-get", *self._flags, "download", "-qq", *names], DOWNLOAD_SECONDS_MAX, folder)


def output(command: list[str], seconds: float, folder: Path | None = None) -> str:
    """Run a command in a folder and return its output. Raises `CannotRunHosts`."""
    environment = {**os.environ, "LC_ALL": "C", "DEBIAN_FRONTEND": "noninteractive"}
    try:
        done = subprocess.run(
            command,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=seconds,
            env=environment,
            cwd=folder,
            check=False,
        )
    except subprocess.TimeoutExpired:
        raise CannotRunHosts(f"{command[0]} did not end within {seconds} s") from None
    if done.returncode != 0:
        raise CannotRunHosts(f"{command[0]} failed: {' '.join(done.stderr.splitlines()[-3:])}")
    return done.stdout

"""Runs restic 0.14 or later.

`rebuild-site.yml` imports this module and `sets.py` from the wheel on an empty host, so both may use only the standard
library.
"""

import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import tempfile
import threading
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO, Any, Final

from fleet.model.errors import FleetError

OPEN_SECONDS_MAX = 60  # restic itself retries an unreachable server for up to a quarter of an hour
LOCK_LOOKS_MAX: Final = 70  # restic calls the lock of another host stale after 30 minutes
LOCK_PAUSE_SECONDS = 30.0
INTERRUPT_SECONDS_MAX: Final = 10
POLL_SECONDS: Final = 1
LINES_SHOWN_MAX: Final = 4
ERROR_BYTES_READ: Final = 8192
_PASSWORD_IN_ADDRESS: Final = re.compile(r"://[^:/]*:(.+)@")
_INCOMPLETE: Final = 3  # the exit status of a backup that could not read every file


class ResticFailed(FleetError):
    """`extra["status"]` is its exit status, or None if fleet has ended it."""

    code = "restic_failed"


class Restic:
    """Reading takes no lock. So it works with read-only credentials, and despite the locks of a lost site."""

    def __init__(self, variables: Mapping[str, str]) -> None:
        """`variables` are restic's own, such as RESTIC_REPOSITORY, and OFFSITE_RESTIC_OPTIONS."""
        self.stop = threading.Event()  # another thread sets it to end the running command
        self._options = shlex.split(variables.get("OFFSITE_RESTIC_OPTIONS", ""))
        # These would outrank RESTIC_PASSWORD, or conflict with RESTIC_REPOSITORY.
        foreign = {"RESTIC_PASSWORD_FILE", "RESTIC_PASSWORD_COMMAND", "RESTIC_REPOSITORY_FILE"}
        inherited = {name: value for name, value in os.environ.items() if name not in foreign}
        self._environment = inherited | dict(variables)
        credentials = _PASSWORD_IN_ADDRESS.search(variables.get("RESTIC_REPOSITORY", ""))
        self._address_password = credentials[1] if credentials else None

    @contextmanager
    def within(self, seconds: float) -> Iterator[None]:
        """End the running command when this time is over, and fail. Every later command fails too."""
        is_over = threading.Event()

        def expire() -> None:
            is_over.set()
            self.stop.set()

        timer = threading.Timer(seconds, expire)
        timer.start()
        try:
            yield
        except ResticFailed as error:
            if not is_over.is_set():
                raise
            raise ResticFailed(f"it has not ended within {seconds / 3600:g} hours ({error.detail})") from None
        finally:
            timer.cancel()

    def create_repository(self) -> None:
        self._run("init", seconds_max=OPEN_SECONDS_MAX)

    def require_repository(self) -> None:
        try:
            self._run("cat", "config", "--no-lock", seconds_max=OPEN_SECONDS_MAX)
        except ResticFailed as error:
            remedy = "check its address, credentials and password; a new repository needs `fleet ctl offsite init`"
            raise ResticFailed(f"the off-site repository cannot be opened ({error.detail}); {remedy}") from None

    def snapshots(self, tag: str) -> list[dict[str, Any]]:
        return json.loads(self._run("snapshots", "--no-lock", "--json", f"--tag={tag}")) or []

    def await_unlocked(self) -> None:
        """Remove the locks that a crash has left, and wait for the others."""
        for look in range(LOCK_LOOKS_MAX):
            if not self._run("list", "locks", "--no-lock", "--quiet").strip():
                return
            if look > 0:
                self.stop.wait(LOCK_PAUSE_SECONDS)
            self._run("unlock")
        raise ResticFailed("another restic keeps the off-site repository locked; wait until it has ended")

    def back_up(self, paths: Iterable[Path], tags: Iterable[str], parent_id: str | None) -> None:
        """The files never change, and their inodes differ between hosts. So size and time suffice to skip a file."""
        options = ["--quiet", "--ignore-inode", f"--tag={','.join(tags)}"]
        if parent_id is not None:  # restic would look for a snapshot of the same host and paths
            options.append(f"--parent={parent_id}")
        with tempfile.NamedTemporaryFile() as listing:
            listing.writelines(bytes(path) + b"\0" for path in paths)
            listing.flush()
            try:
                self._run("backup", *options, f"--files-from-raw={listing.name}")
            except ResticFailed as error:
                if error.extra.get("status") != _INCOMPLETE:
                    raise
                raise ResticFailed(f"the set is incomplete, because a file is unreadable ({error.detail})") from None

    def add_tag(self, snapshot_id: str, tag: str) -> None:
        """This gives the snapshot a new id."""
        self._run("tag", f"--add={tag}", snapshot_id)

    def check(self, part: int, parts: int) -> None:
        self._run("check", "--quiet", f"--read-data-subset={part}/{parts}")

    def forget(self, *selection: str) -> None:
        self._run("forget", "--quiet", *selection)

    def read(self, snapshot_id: str, path: str) -> bytes:
        return self._run("dump", "--no-lock", "--quiet", snapshot_id, path)

    def restore(self, snapshot_id: str, paths: Iterable[str], target: Path) -> None:
        """Each path appears below `target` with all its parent folders."""
        patterns = [re.sub(r"([\\*?\[])", r"\\\1", path) for path in paths]
        includes = [f"--include={pattern}" for pattern in patterns]
        assert includes, "restic would restore everything"
        self._run("restore", "--no-lock", "--quiet", f"--target={target}", *includes, snapshot_id)

    def _run(self, command: str, *arguments: str, seconds_max: int | None = None) -> bytes:
        program = shutil.which("restic")
        if program is None:
            raise FleetError("restic is missing; install the package restic")
        with tempfile.TemporaryFile() as output, tempfile.TemporaryFile() as errors:
            process = subprocess.Popen(
                [program, *self._options, command, *arguments],
                env=self._environment,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=errors,
            )
            try:
                status = self._wait(process, seconds_max)
            finally:
                _end(process)
            if status == 0:
                output.seek(0)
                return output.read()
            outcome = "failed"
            if status is None:
                outcome = "was stopped" if self.stop.is_set() else f"got no answer within {seconds_max} s"
            said = self._without_password(_tail(errors))
            raise ResticFailed(": ".join(filter(None, (f"restic {command} {outcome}", said))), status=status)

    def _without_password(self, said: str) -> str:
        """restic quotes an address that it cannot parse, whole or in pieces, and a failure is stored and mailed."""
        if self._address_password is None:
            return said
        for piece in filter(None, re.split(r"[/?#]", self._address_password)):
            said = said.replace(piece, "***")
        return said

    def _wait(self, process: subprocess.Popen[bytes], seconds_max: int | None) -> int | None:
        waited_seconds = 0
        while not self.stop.is_set() and (seconds_max is None or waited_seconds < seconds_max):
            with suppress(subprocess.TimeoutExpired):
                return process.wait(POLL_SECONDS)
            waited_seconds += POLL_SECONDS
        return None


def _end(process: subprocess.Popen[bytes]) -> None:
    process.send_signal(signal.SIGINT)  # the only signal on which 0.14 removes its lock
    try:
        process.wait(INTERRUPT_SECONDS_MAX)
    except subprocess.TimeoutExpired:
        process.kill()


def _tail(errors: IO[bytes]) -> str:
    errors.seek(max(0, errors.seek(0, os.SEEK_END) - ERROR_BYTES_READ))
    lines = [line.strip() for line in errors.read().decode(errors="replace").splitlines()]
    return " ".join([line for line in lines if line][-LINES_SHOWN_MAX:])

"""Running Ceph's commands, each in a child with a deadline. Its Python binding can hang despite its timeouts.

Only the children read the key, from its file. So no command line and no message has it.
"""

import errno
import fcntl
import json
import os
import re
import selectors
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterable
from concurrent.futures import wait
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, TypeVar

from fleet import oom_score
from fleet.storage.formats.qemu_img import POLL_SECONDS, Watch
from fleet.time_limit import in_thread

T = TypeVar("T")
R = TypeVar("R")

ANSWER_SECONDS: Final = 20.0  # for the connection, and for each request to a monitor or an OSD
CALL_SECONDS: Final = 60.0
CALLS_AT_ONCE: Final = 8
_OVERRIDES: Final = ("CEPH_ARGS", "CEPH_CONF", "CEPH_KEYRING")
_DETAIL_CHARACTERS: Final = 300
_CLOSE_SECONDS: Final = 10.0
_PIPE_BYTES: Final = 2**20  # the most that Linux allows by default

_KEY: Final = re.compile(r"A[A-Za-z0-9+/]{30,}={0,2}")
_LOG_LINE: Final = re.compile(r"\d{4}-\d\d-\d\dT")
_PROGRESS: Final = re.compile(r"\r[\w ]+: (\d+)% complete\.\.\.(?:failed\.)?")
# `rados` and `ceph` exit with 1 for most errors, and `rbd` with 2 for a missing image, pool or key file alike.
_ERROR_NUMBER: Final = re.compile(r"\((\d+)\) [A-Z]|\[errno (\d+)\]")
_NOT_CONNECTED: Final = re.compile(r"couldn't connect|error connecting to the cluster|failed to fetch mon config")
_SILENT_MONITORS: Final = "failed to fetch mon config (--no-mon-config to skip)"  # `rados` logs all other causes
_REFUSED_KEY: Final = "handle_auth_bad_method"
_NO_POOL: Final = re.compile(r"error opening (?:default )?pool '?([^\s':]+)'?: \(2\)")

_STRING_OR_NO_NUMBER: Final = re.compile(rb'("(?:[^"\\]|\\.)*+")|-?\b(?:inf|nan)\b')


@dataclass(frozen=True, slots=True, kw_only=True)
class Ceph:
    """A failed call raises OSError, and may have taken effect. Its `strerror` names the cause.

    | errno     | cause                                                          |
    |-----------|----------------------------------------------------------------|
    | ENOENT    | the image or object is missing; never anything else            |
    | ENXIO     | the pool is missing                                            |
    | ENOTCONN  | the program, the configuration or the key file cannot be used  |
    | EACCES    | Ceph refuses the key                                           |
    | EPERM     | the user lacks a capability                                    |
    | ESHUTDOWN | this host is on the blocklist                                  |
    | ETIMEDOUT | no answer; a full pool also answers no write                   |
    """

    config_file: str
    user: str
    key_file: str
    answer_seconds: float = ANSWER_SECONDS

    def options(self, seconds: float = CALL_SECONDS) -> dict[str, str]:
        """Return the options of a client. It gives up before its deadline, so that it can say what it waited for."""
        timeout = str(max(1, int(min(self.answer_seconds, seconds / 2))))
        return {
            "conf": self.config_file,
            "id": self.user,
            "keyfile": self.key_file,
            "keyring": os.devnull,
            "client_mount_timeout": timeout,
            "rados_mon_op_timeout": timeout,
            "rados_osd_op_timeout": timeout,
        }

    def run(
        self,
        program: str,
        *arguments: str,
        seconds: float = CALL_SECONDS,
        stdin: bytes = b"",
        watch: Watch | None = None,
        feed: Iterable[bytes] | None = None,
    ) -> bytes:
        """`program` is rbd, rados or ceph. Return its output. A call takes `stdin`, a `watch` or a `feed`.

        A `feed` is an input of any length. `seconds` then limits each wait for the program.
        """
        call = " ".join([program, *arguments])
        for file in (self.config_file, self.key_file):
            if not os.access(file, os.R_OK):
                raise OSError(errno.ENOTCONN, f"{file} is missing, or closed to this user", call)
        options = [word for name, value in self.options(seconds).items() for word in (f"--{name}", value)]
        environment = {name: value for name, value in os.environ.items() if name not in _OVERRIDES}
        environment |= {"LC_ALL": "C", "TZ": "UTC"}
        command = [program, *options, *arguments]
        try:
            if feed is not None:
                ended = _run_fed(command, environment, seconds, feed)
            elif watch is None:
                ended = subprocess.run(
                    command, input=stdin, capture_output=True, timeout=seconds, check=False, env=environment
                )
            else:
                ended = _run_watched(command, environment, seconds, watch)
        except subprocess.TimeoutExpired:
            raise OSError(errno.ETIMEDOUT, f"Ceph does not answer within {seconds:g} s", call) from None
        except OSError as error:
            problem = f"{program} cannot be started ({error.strerror}); install ceph-common"
            raise OSError(errno.ENOTCONN, problem, call) from error
        if ended.returncode:
            raise OSError(*self._cause(program, ended.returncode, ended.stderr.decode(errors="replace")), call)
        return ended.stdout

    def json(self, program: str, *arguments: str, seconds: float = CALL_SECONDS) -> Any:
        output = self.run(program, *arguments, "--format", "json", seconds=seconds)
        try:
            return _parse_json(output)
        except ValueError as error:
            raise OSError(errno.EPROTO, "the answer is no JSON", " ".join([program, *arguments])) from error

    def is_refused_by_osds(self, ceph_pool: str) -> bool:
        """Tell a refusal from an OSD that hangs, after a timeout. This raises nothing.

        An OSD of Ceph 18 turns away a user who has no capability for OSDs. The client tries again until its time is up,
        and only its debug log shows why.
        """
        debug_log = ("--debug_monc", "10", "--log_to_stderr=true", "--log_to_file=false")
        try:
            self.run("rbd", *debug_log, "ls", ceph_pool)
        except OSError as error:
            return error.errno == errno.EPERM
        return False

    def _cause(self, program: str, status: int, stderr: str) -> tuple[int, str]:
        number = _error_number(program, status, stderr)
        detail = summary_of(stderr) or f"{program} ended with status {status}"
        if _NOT_CONNECTED.search(stderr):
            if number == errno.ETIMEDOUT or "timed out" in stderr or stderr.strip() == _SILENT_MONITORS:
                return errno.ETIMEDOUT, f"the monitors of {self.config_file} do not answer"
            if number in {errno.EACCES, errno.EPERM} or _REFUSED_KEY in stderr:
                return errno.EACCES, f"Ceph refuses the key in {self.key_file} for client.{self.user}"
            return errno.ENOTCONN, f"{self.config_file} or the key in {self.key_file} is not valid ({detail})"
        if missing := _NO_POOL.search(stderr):
            return errno.ENXIO, f"Ceph has no pool {missing[1]}"
        if number in {errno.EACCES, errno.EPERM} or (number == errno.ETIMEDOUT and _REFUSED_KEY in stderr):
            return errno.EPERM, f"client.{self.user} lacks the capabilities for this; see `ceph auth caps`"
        causes = {
            errno.ETIMEDOUT: "Ceph does not answer, or the pool is full",
            errno.ESHUTDOWN: "this host is on Ceph's blocklist",
        }
        return number, causes.get(number, detail)


def summary_of(stderr: str) -> str:
    """Leave out the library's log, which quotes a key that it cannot decode."""
    messages = _PROGRESS.sub("", stderr)
    lines = [line.strip() for line in messages.splitlines() if line.strip() and not _LOG_LINE.match(line)]
    return _KEY.sub("KEY", " ".join(lines))[:_DETAIL_CHARACTERS]


def side_by_side(action: Callable[[T], R], subjects: Iterable[T]) -> list[R]:
    """Like `map`, for independent calls. No call is still running when this raises."""
    waiting = list(subjects)
    results = []
    for start in range(0, len(waiting), CALLS_AT_ONCE):
        calls = [in_thread("ceph", partial(action, subject)) for subject in waiting[start : start + CALLS_AT_ONCE]]
        wait(calls)
        results += [call.result() for call in calls]
    return results


def _parse_json(output: bytes) -> Any:
    """Ceph can print a figure as a bare `inf` or `nan`, which JSON does not allow. Such a figure becomes None."""
    try:
        return json.loads(output)
    except ValueError:
        return json.loads(_STRING_OR_NO_NUMBER.sub(lambda found: found[1] or b"null", output))


def _run_watched(
    command: list[str], environment: dict[str, str], seconds: float, watch: Watch
) -> subprocess.CompletedProcess[bytes]:
    deadline = time.monotonic() + seconds
    with subprocess.Popen(
        command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE, env=environment
    ) as process:
        oom_score.unprotect(process.pid)
        try:
            while time.monotonic() < deadline:
                try:
                    stdout, stderr = process.communicate(timeout=POLL_SECONDS)
                except subprocess.TimeoutExpired as running:
                    shown = _PROGRESS.findall((running.stderr or b"").decode(errors="replace"))
                    watch(max(map(int, shown), default=0))
                else:
                    return subprocess.CompletedProcess(command, process.returncode, stdout, stderr)
        finally:
            process.kill()
    raise subprocess.TimeoutExpired(command, seconds)


def _run_fed(
    command: list[str], environment: dict[str, str], seconds: float, feed: Iterable[bytes]
) -> subprocess.CompletedProcess[bytes]:
    """The log goes to a file, because the program would stop at a full pipe that is not read."""
    with (
        tempfile.TemporaryFile() as log,
        subprocess.Popen(command, stdin=subprocess.PIPE, stdout=log, stderr=log, bufsize=0, env=environment) as process,
        selectors.DefaultSelector() as selector,
    ):
        oom_score.unprotect(process.pid)
        assert process.stdin is not None
        pipe = process.stdin.fileno()
        try:
            os.set_blocking(pipe, False)
            with suppress(OSError):  # a smaller pipe is only slower
                fcntl.fcntl(pipe, fcntl.F_SETPIPE_SZ, _PIPE_BYTES)
            selector.register(pipe, selectors.EVENT_WRITE)
            with suppress(BrokenPipeError):  # its status and its log say why
                for piece in feed:
                    rest = memoryview(piece)
                    while rest:
                        if not selector.select(seconds):
                            raise subprocess.TimeoutExpired(command, seconds)
                        rest = rest[os.write(pipe, rest) :]
            process.stdin.close()
            process.wait(seconds)
        finally:
            process.stdin.close()
            with suppress(subprocess.TimeoutExpired):  # after a kill, Ceph would keep its image open for 30 s
                process.wait(min(seconds, _CLOSE_SECONDS))
            process.kill()
        log.seek(max(0, os.fstat(log.fileno()).st_size - _PIPE_BYTES))
        return subprocess.CompletedProcess(command, process.returncode, b"", log.read())


def _error_number(program: str, status: int, stderr: str) -> int:
    if status < 0:
        return errno.EIO
    if status > 1 and program != "rados":
        return status
    named = _ERROR_NUMBER.search(summary_of(stderr))
    return errno.EIO if named is None else int(named[1] or named[2])

"""A pytest plugin that keeps the user's terminal, locale, time zone, proxy and settings away from the tests.

`pyproject.toml` loads it before any `conftest.py`, because typer and rich read some variables when they are imported.
The processes of xdist, and all that a test starts, inherit the result.
"""

import json
import locale
import os
import re
import subprocess
import sys
import time
from collections.abc import Generator, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest
from _pytest._io.terminalwriter import should_do_markup

FIXED = {"TERM": "xterm", "LANG": "C.UTF-8", "TZ": "UTC"}
NO_LOGIN = {"XDG_STATE_HOME": os.devnull}  # the user's `fleet login` would lead commands to a real cluster
PROXY = re.compile(r"(?i)(https?|wss?|ftp|grpc|all|no|no_grpc)_proxy")
REMOVED = (
    # The terminal, and what makes rich or typer assume one.
    r".*COLOR.*|COLUMNS|LINES|TERM.*|TTY_.*|JUPYTER_.*|UNICODE_VERSION|_?TYPER_.*|GITHUB_ACTIONS|.*PAGER|LESS",
    # The locale and the time zone.
    r"LANGUAGE|LC_.*|LOCPATH|PYTHONIOENCODING|PYTHONUTF8|PYTHONCOERCECLOCALE|TZDIR",
    # What fleet reads.
    r"_?FLEET_(?!TEST_).*|NOTIFY_SOCKET|STATE_DIRECTORY|PROMETHEUS_MULTIPROC_DIR|PYTEST_ADDOPTS",
    # The settings of the other programs that the tests run.
    r"(ANSIBLE|TF|SHAKENFIST|MYSQL|MARIADB|REDISCLI|LIBVIRT|CEPH)_.*",
)
SAVED_PROXIES = "TESTS_SAVED_PROXIES"  # a variable, so that it reaches the processes of xdist
STDIN = 0
OUTPUTS = (1, 2)
RELAY_SECONDS_MAX = 5


def download_environment() -> dict[str, str]:
    """Return the environment for a program that downloads packages. Only such a program gets the user's proxy."""
    proxies: dict[str, str] = json.loads(os.environ.get(SAVED_PROXIES, "{}"))
    return os.environ | proxies


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_load_initial_conftests(args: list[str]) -> Generator[None, None, None]:
    # pytest's own report keeps the user's colours. A `--color` of the user comes later, and wins.
    args.insert(0, "--color=yes" if should_do_markup(sys.stdout) else "--color=no")
    _replace_environment()
    return (yield)


def _replace_environment() -> None:
    proxies = {name: value for name, value in os.environ.items() if PROXY.fullmatch(name)}
    if proxies:
        os.environ[SAVED_PROXIES] = json.dumps(proxies)
    for name in list(os.environ):
        if name in proxies or any(re.fullmatch(pattern, name) for pattern in REMOVED):
            del os.environ[name]
    os.environ.update(FIXED | NO_LOGIN)
    # This process has read both already.
    time.tzset()
    locale.setlocale(locale.LC_CTYPE, "")


@pytest.hookimpl(wrapper=True)
def pytest_runtestloop(session: pytest.Session) -> Generator[None, object, object]:
    """Hide the terminal also with `-s`, unless the debugger needs it. pytest's default capturing does that itself."""
    options = session.config.option
    with ExitStack() as stack:
        if options.capture != "fd" and not (options.usepdb or options.trace):
            nothing = stack.enter_context(Path(os.devnull).open("rb"))
            stack.enter_context(_redirected(STDIN, nothing.fileno()))
            for descriptor in filter(os.isatty, OUTPUTS):
                stack.enter_context(_through_pipe(descriptor))
        return (yield)


@contextmanager
def _through_pipe(descriptor: int) -> Iterator[None]:
    # In a session of its own, the relay outlives Ctrl-C and shows what the clean-up prints.
    relay = subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=descriptor, start_new_session=True)
    assert relay.stdin is not None
    try:
        with relay.stdin, _redirected(descriptor, relay.stdin.fileno()):
            yield
    finally:
        with suppress(subprocess.TimeoutExpired):  # a process that a test has left behind may hold the pipe
            relay.wait(RELAY_SECONDS_MAX)
        relay.kill()
        relay.wait()


@contextmanager
def _redirected(descriptor: int, target: int) -> Iterator[None]:
    original = os.dup(descriptor)
    os.dup2(target, descriptor)
    try:
        yield
    finally:
        os.dup2(original, descriptor)
        os.close(original)

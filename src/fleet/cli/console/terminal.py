"""Lending the user's terminal to a guest."""

import os
import signal
import termios
import tty
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import Any, Final, NoReturn

STDIN: Final = 0
STDOUT: Final = 1
STDERR: Final = 2
SIGNAL_EXIT_BASE: Final = 128
# Undoes what a guest's programs may have left on: colours, a hidden cursor, mouse reports and bracketed paste.
PLAIN_MODES: Final = b"\x1b[0m\x1b[?25h\x1b[?1000l\x1b[?1002l\x1b[?1003l\x1b[?1006l\x1b[?2004l"


@contextmanager
def raw_terminal() -> Iterator[None]:
    """Pass every key on as it is, also Ctrl-C. A signal ends the block like an error, which restores the terminal."""
    with ExitStack() as stack:
        for number in (signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT):
            stack.callback(signal.signal, number, signal.signal(number, _exit))
        if os.isatty(STDOUT):
            stack.callback(_reset_screen)
        if os.isatty(STDIN):
            stack.callback(_restore_keyboard, termios.tcgetattr(STDIN))
            tty.setraw(STDIN, termios.TCSANOW)
        yield


def write_all(descriptor: int, data: bytes) -> None:
    """Unbuffered, so that a thread that waits here holds no lock that the exit of Python needs."""
    while data:
        data = data[os.write(descriptor, data) :]


def _exit(number: int, _frame: object) -> NoReturn:
    raise SystemExit(SIGNAL_EXIT_BASE + number)


def _restore_keyboard(settings: list[Any]) -> None:
    with suppress(termios.error):  # the terminal has hung up
        termios.tcflush(STDIN, termios.TCIFLUSH)  # the rest of a paste was meant for the guest, not for this shell
        termios.tcsetattr(STDIN, termios.TCSANOW, settings)


def _reset_screen() -> None:
    with suppress(OSError):
        write_all(STDOUT, PLAIN_MODES + b"\r\n")

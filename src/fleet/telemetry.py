"""Each log line has a fixed event name and ids. Libraries log in the same format; secrets are hidden."""

import logging
import os
import re
import socket
import sys
from collections.abc import Iterator, Mapping, MutableMapping, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, Final, TextIO

import structlog
from structlog.stdlib import ProcessorFormatter
from structlog.typing import FilteringBoundLogger, Processor

from fleet.model.errors import FleetError

HIDDEN: Final = "(hidden)"
_SECRET_NAMES: Final = frozenset(
    {"admin_key", "auth_secret", "authorization", "bearer", "key_secret", "password", "secret", "token"}
)
SYSTEM_LOG: Final = Path("/dev/log")
SYSTEM_LOG_SECONDS_MAX: Final = 1.0
FACILITY_USER: Final = 1 << 3
_SEVERITIES: Final = {logging.DEBUG: 7, logging.INFO: 6, logging.WARNING: 4, logging.ERROR: 3, logging.CRITICAL: 2}
_JSON: Final = (structlog.processors.format_exc_info, structlog.processors.JSONRenderer(default=str))
_URL_PASSWORD = re.compile(r"(?P<before>://[^/\s:@]*:)[^/\s@]+@")


def configure_logging(level: str, fmt: str, *, stream: TextIO | None = None) -> None:
    if fmt not in {"json", "console"}:
        raise ValueError(f"log format {fmt!r} is unknown; accepted: json, console")
    target = sys.stderr if stream is None else stream
    renderers = _JSON if fmt == "json" else [structlog.dev.ConsoleRenderer(colors=target.isatty())]
    handler = logging.StreamHandler(target)
    _configure(level, handler, renderers)
    structlog.configure(processors=[*_SHARED, *renderers], logger_factory=partial(_LineWriter, handler))


class _LineWriter:
    """Writes fleet's own lines to a handler's stream. A `LogRecord` for each would add two thirds to its cost."""

    def __init__(self, handler: "logging.StreamHandler[TextIO]", name: str) -> None:
        self._handler = handler
        self.name = name

    def write(self, line: str) -> None:
        assert self._handler.lock is not None
        with self._handler.lock, suppress(OSError, ValueError):  # a full or closed log must not fail the work
            self._handler.stream.write(line + "\n")
            self._handler.stream.flush()

    debug = info = warning = error = critical = write


@contextmanager
def system_log(level: str, program: str, address: Path) -> Iterator[None]:
    """Log JSON lines to syslog during the block. Lines that syslog does not accept are dropped silently."""
    root = logging.getLogger()
    handlers = root.handlers[:]
    threshold = root.level
    configuration = structlog.get_config()
    was_configured = structlog.is_configured()
    handler = _SystemLog(program, address) if address.is_socket() else logging.NullHandler()
    _configure(level, handler, _JSON)
    try:
        yield
    finally:
        root.handlers[:] = handlers
        root.setLevel(threshold)
        structlog.reset_defaults()
        if was_configured:
            structlog.configure(**configuration)
        handler.close()


class _SystemLog(logging.Handler):
    """Unlike the standard library's handler, this one prints no errors and does not block on a full log."""

    def __init__(self, program: str, address: Path) -> None:
        super().__init__()
        self._ident = f"{program}[{os.getpid()}]"
        self._address = str(address)
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._socket.settimeout(SYSTEM_LOG_SECONDS_MAX)

    def emit(self, record: logging.LogRecord) -> None:
        with suppress(Exception):
            line = f"<{FACILITY_USER + _SEVERITIES.get(record.levelno, 5)}>{self._ident}: {self.format(record)}"
            self._socket.sendto(line.encode(), self._address)

    def close(self) -> None:
        self._socket.close()
        super().close()


def _configure(level: str, handler: logging.Handler, renderers: Sequence[Processor]) -> None:
    threshold = logging.getLevelNamesMapping()[level.upper()]
    structlog.configure(
        processors=[*_SHARED, ProcessorFormatter.wrap_for_formatter],
        wrapper_class=structlog.make_filtering_bound_logger(threshold),
        logger_factory=structlog.stdlib.LoggerFactory(),
        cache_logger_on_first_use=False,
    )
    processors = [ProcessorFormatter.remove_processors_meta, *renderers]
    handler.setFormatter(ProcessorFormatter(foreign_pre_chain=_SHARED, processors=processors))
    root = logging.getLogger()
    root.handlers[:] = [handler]
    root.setLevel(threshold)


def get_logger(name: str) -> FilteringBoundLogger:
    logger: FilteringBoundLogger = structlog.get_logger(name)
    return logger


class logged_errors(AbstractContextManager["logged_errors"]):  # noqa: N801 - used like contextlib.suppress
    """Suppress a FleetError and log it as `event`. With `bug_event`, also suppress and log any other exception."""

    def __init__(self, log: FilteringBoundLogger, event: str, bug_event: str = "", **ids: object) -> None:
        self._log = log
        self._event = event
        self._bug_event = bug_event
        self._ids = ids

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> bool:
        if isinstance(error, FleetError):
            self._log.warning(self._event, **self._ids, code=error.code, reason=error.detail)
            return True
        if isinstance(error, Exception) and self._bug_event:
            self._log.error(self._bug_event, **self._ids, exc_info=error)
            return True
        return False


def hide_secrets(_logger: Any, _method: str, event: MutableMapping[str, Any]) -> Mapping[str, Any]:
    for name, value in event.items():
        if name in _SECRET_NAMES:
            event[name] = HIDDEN
        elif isinstance(value, str) and "://" in value:
            event[name] = _URL_PASSWORD.sub(rf"\g<before>{HIDDEN}@", value)
    return event


_SHARED: Final[Sequence[Processor]] = (
    structlog.contextvars.merge_contextvars,
    structlog.stdlib.add_log_level,
    structlog.stdlib.add_logger_name,
    structlog.processors.TimeStamper(fmt="iso", utc=True),
    structlog.processors.StackInfoRenderer(),
    hide_secrets,
)

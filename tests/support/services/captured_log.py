"""The fixture `log`: what this process logs, as lines of JSON."""

from __future__ import annotations

import io
import logging
from collections.abc import Iterator

import pytest
import structlog

from fleet.telemetry import configure_logging


@pytest.fixture
def log() -> Iterator[io.StringIO]:
    root = logging.getLogger()
    handlers, level = root.handlers[:], root.level
    stream = io.StringIO()
    configure_logging("info", "json", stream=stream)
    yield stream
    root.handlers[:] = handlers
    root.setLevel(level)
    structlog.reset_defaults()

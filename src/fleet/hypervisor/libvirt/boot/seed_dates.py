"""The dates inside a seed. pycdlib would write the present local time, but a seed must be the same on every node.

Each date is the start of 1970, which a new seed writes in UTC. stored(0.3.0): its seeds have their node's zone. So
nodes report the offset of each guest's seed, and the guest's next node writes that offset again.
"""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from datetime import UTC, datetime
from types import SimpleNamespace
from typing import Final

import pycdlib.dates
import pycdlib.headervd
import pycdlib.pycdlib

# In ISO 9660, sector 16 has the record of the root directory at byte 156, and a record has its date at byte 18.
ROOT_DATE_AT: Final = 16 * 2048 + 156 + 18

_offset_seconds: ContextVar[int | None] = ContextVar("offset_seconds", default=None)  # threads write seeds at once


def _localtime(seconds: float) -> time.struct_time:
    offset = _offset_seconds.get()
    return time.localtime(seconds) if offset is None else time.gmtime(seconds + offset)


for _module in (pycdlib.dates, pycdlib.headervd, pycdlib.pycdlib):
    vars(_module)["time"] = SimpleNamespace(**{**vars(time), "time": lambda: 0.0, "localtime": _localtime})


@contextmanager
def dated(utc_offset_seconds: int | None) -> Iterator[None]:
    """Make pycdlib write its dates with this offset. None: in the zone of this node."""
    token = _offset_seconds.set(utc_offset_seconds)
    try:
        yield
    finally:
        _offset_seconds.reset(token)


def utc_offset_of(image: bytes) -> int | None:
    """Return the offset of a seed in seconds, or None if it has no valid date."""
    try:
        years, month, day, hour, minute, second = image[ROOT_DATE_AT : ROOT_DATE_AT + 6]
        return int(datetime(1900 + years, month, day, hour, minute, second, tzinfo=UTC).timestamp())
    except ValueError:
        return None

"""Lets consecutive reads share one listing of a pool, for pools whose every listing starts a process."""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final, NamedTuple

AGE_SECONDS_MAX: Final = 2.0


class _Listed(NamedTuple):
    names: list[str]
    expires_at: float
    version: object


_shared: ContextVar[dict["Listing", _Listed]] = ContextVar("listings")


@contextmanager
def shared_listings(*, anew: bool = False) -> Iterator[None]:
    """In this block, the thread's reads may miss what other threads and nodes have done in the last moments.

    An inner block shares the listings of the outer block, unless it begins `anew`.
    """
    listings = _shared.get({})
    if anew:
        listings.clear()
    token = _shared.set(listings)
    try:
        yield
    finally:
        _shared.reset(token)


class Listing:
    """Any thread may use it."""

    def __init__(self, read: Callable[[], list[str]]) -> None:
        self._read = read
        self._version = object()

    def names(self, *, anew: bool = False) -> list[str]:
        listings = _shared.get({})
        listed = listings.get(self)
        version = self._version
        if anew or listed is None or listed.version is not version or listed.expires_at < time.monotonic():
            names = self._read()
            listed = _Listed(names, time.monotonic() + AGE_SECONDS_MAX, version)
            listings[self] = listed
        return sorted(listed.names)

    def note_added(self, name: str) -> None:
        listed = _shared.get({}).get(self)
        if listed is not None:
            listed.names.append(name)

    def invalidate(self) -> None:
        """Make all threads list again."""
        self._version = object()

"""The interface of a storage that can refuse all clients at an address."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Protocol


@dataclass(frozen=True, slots=True, kw_only=True)
class Entry:
    address: str
    slot: int  # an address can have an entry in each of several slots, and any of them blocks it
    is_own: bool  # this fleet has made it


@dataclass(frozen=True, slots=True)
class Listing:
    cluster: str  # the identity of each of its pools begins with this
    entries: Sequence[Entry]

    @property
    def own_addresses(self) -> set[str]:
        return {entry.address for entry in self.entries if entry.is_own}


class Blocklist(Protocol):
    """Each call has a deadline. It raises OSError with the cause, and may then still take effect."""

    @property
    def slots(self) -> int: ...

    def read(self) -> Listing: ...

    def add(self, entry: Entry) -> None:
        """Replace any entry in that slot."""

    def remove(self, entry: Entry) -> None: ...

    def require_changeable(self) -> None:
        """Try an addition and a removal that cut no client off."""

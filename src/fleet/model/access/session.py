"""A person's sign-in, which lasts while the provider keeps vouching for the person (docs/adr/0094)."""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from fleet.model.access.actor import Actor
from fleet.model.access.person import Person

_MINUTE_US: Final = 60 * 1_000_000
_HOUR_US: Final = 60 * _MINUTE_US

FLOW_US: Final = 10 * _MINUTE_US
"""For the visit to the provider, and again for the first use of the session."""
CHECK_EVERY_US: Final = 10 * _MINUTE_US
CHECK_LEASE_US: Final = 2 * _MINUTE_US
"""Longer than the calls of a check can take. A check that has failed is repeated after this time."""
CONFIRMED_US: Final = 55 * _MINUTE_US
LIFETIME_US: Final = 30 * 24 * _HOUR_US


class SessionClient(StrEnum):
    BROWSER = "browser"
    TERMINAL = "terminal"


IDLE_US: Final[Mapping[SessionClient, int]] = {
    SessionClient.BROWSER: 12 * _HOUR_US,
    SessionClient.TERMINAL: 7 * 24 * _HOUR_US,
}


class SessionEnd(StrEnum):
    SIGNED_OUT = "signed_out"
    BY_ADMIN = "by_admin"
    REFUSED = "refused"  # by the provider
    NO_GRANT = "no_grant"
    UNREADABLE = "unreadable"  # its refresh token was sealed with another AUTH_SECRET
    OTHER_PROVIDER = "other_provider"
    UNKNOWN = "unknown"  # the ledger has no such session
    EXPIRED = "expired"
    UNCONFIRMED = "unconfirmed"  # it has no refresh token


@dataclass(frozen=True, slots=True, kw_only=True)
class Session:
    id: str
    provider_id: str
    client: SessionClient
    person: Person
    grant_ids: frozenset[str]  # of the sign-in, so that no later grant revives a session whose grant was removed
    can_refresh: bool
    created_at_us: int
    expires_at_us: int
    confirmed_at_us: int
    ended_by: SessionEnd | None
    read_at_us: int

    @property
    def is_confirmed(self) -> bool:
        return self.read_at_us < self.confirmed_at_us + CONFIRMED_US

    @property
    def end(self) -> SessionEnd | None:
        """Why the session is over for good. One that only awaits the provider's answer is not."""
        if self.ended_by is not None:
            return self.ended_by
        if self.read_at_us >= self.expires_at_us:
            return SessionEnd.EXPIRED
        return None if self.can_refresh or self.is_confirmed else SessionEnd.UNCONFIRMED

    @property
    def is_usable(self) -> bool:
        return self.end is None and self.is_confirmed


def actor_of(person: Person, namespaces: frozenset[str]) -> Actor:
    """The author of a sign-in or a sign-out. It names a namespace only if the person has exactly one."""
    prefix = f"{min(namespaces)}/" if len(namespaces) == 1 else ""
    return Actor(f"{prefix}person:{person.name}")

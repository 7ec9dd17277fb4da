"""Who asks for a new secret, and so learns it."""

from typing import NamedTuple

from fleet.model.access.person import Person


class UsedSecret(NamedTuple):
    """The secret with which a caller has logged in. Its time tells it from other secrets of keys with that name."""

    namespace: str
    key: str
    created_at_us: int


class UsedGrant(NamedTuple):
    person: Person
    grant_id: str
    session_id: str | None = None


Maker = UsedSecret | UsedGrant

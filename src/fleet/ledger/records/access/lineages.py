"""Who may know a secret: its maker, and whoever may know the secret that the maker has used (docs/adr/0092).

Each secret of a key, and each node's token, stores that whole chain. So no chain breaks when a key in its middle goes.
"""

import hashlib
import json
import secrets
from collections.abc import Collection
from typing import Final, NamedTuple, Self

from sqlalchemy import Connection

from fleet.ledger.db.statements import Sql, to_json
from fleet.ledger.records.access import grants, sessions
from fleet.model.access.maker import Maker, UsedGrant
from fleet.model.access.person import Person
from fleet.model.errors import Conflict, Unauthenticated

ANCESTORS_MAX: Final = 100
_KEY_PREFIX: Final = "key:"

USED_SECRET = Sql("""
    SELECT id, CASE WHEN created_at = :created_at_us THEN lineage ELSE former_lineage END AS lineage
    FROM namespace_keys
    WHERE namespace = :namespace AND name = :key AND suspended = 0 AND (expires_at IS NULL OR expires_at > {now})
        AND (created_at = :created_at_us OR (former_created_at = :created_at_us AND former_ends_at > {now}))
""")
EXISTING_KEYS = Sql("SELECT id FROM namespace_keys WHERE id IN :ids")


class Lineage(NamedTuple):
    made_by: str | None = None  # the maker's name in the audit trail; None if the upgrade found no event
    ancestors: tuple[str, ...] = ()  # the ids of keys and people, beginning with the maker

    @classmethod
    def parse(cls, stored: str | None) -> Self:
        if stored is None:
            return cls()
        fields = json.loads(stored)
        return cls(fields["made_by"], tuple(fields["ancestors"]))

    @property
    def stored(self) -> str:
        return to_json(self._asdict())


def new_key_id() -> str:
    """A key keeps its id through rotations. A later key of the same name has another."""
    return _KEY_PREFIX + secrets.token_hex(16)


def person_id(person: Person) -> str:
    identity = to_json([person.issuer, person.subject])
    return "person:" + hashlib.sha256(identity.encode()).hexdigest()[:32]


def of_new_secret(conn: Connection, maker: Maker | None, by: str, *, key_id: str | None = None) -> Lineage:
    """Return the lineage of a secret for the key `key_id`, or for a node. The caller holds `access_lock`.

    Raise Unauthenticated if the maker has lost its access since its request was authenticated.
    """
    if maker is None:
        return Lineage(by)
    if isinstance(maker, UsedGrant):
        grant = grants.lock(conn, maker.grant_id)
        if grant is None or not grant.applies_to(maker.person):
            raise Unauthenticated(f"the grant of {maker.person.name} has just been removed or changed")
        session = maker.session_id and sessions.get(conn, maker.session_id)
        if session and session.end is not None:
            raise Unauthenticated(f"the session of {maker.person.name} has just ended")
        return Lineage(by, (person_id(maker.person),))
    used = USED_SECRET.first(conn, **maker._asdict())
    if used is None:
        raise Unauthenticated(f"the key {maker.key} has just been revoked, or has expired")
    inherited = Lineage.parse(used["lineage"])
    if used["id"] == key_id:  # the holder of a key cannot shed its maker by rotating it
        return inherited
    dropped = {key_id, *deleted_among(conn, inherited.ancestors)}
    ancestors = (used["id"], *(ancestor for ancestor in inherited.ancestors if ancestor not in dropped))
    if len(ancestors) > ANCESTORS_MAX:
        detail = f"the key {maker.key} ends a chain of {ANCESTORS_MAX} keys that have made each other"
        raise Conflict(f"{detail}; delete the unused ones, or use an earlier one", state="long_chain")
    return Lineage(by, ancestors)


def deleted_among(conn: Connection, ancestors: Collection[str]) -> set[str]:
    """Return the ids of the keys that exist no more."""
    key_ids = {ancestor for ancestor in ancestors if ancestor.startswith(_KEY_PREFIX)}
    return key_ids - set(EXISTING_KEYS.scalars(conn, ids=key_ids)) if key_ids else set()

"""The sessions of people. A row begins as the used `state` of a sign-in, and gets its person if that succeeds."""

import json
from collections.abc import Collection, Mapping
from dataclasses import asdict, dataclass
from typing import Any, Final

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import FreshSelect, Source, Sql, from_row, to_json
from fleet.ledger.records.access import revocations
from fleet.ledger.records.access.revocations import Kind, Revocation
from fleet.model.access.person import Person
from fleet.model.access.session import (
    CHECK_EVERY_US,
    CHECK_LEASE_US,
    FLOW_US,
    IDLE_US,
    LIFETIME_US,
    Session,
    SessionClient,
    SessionEnd,
)

KEPT_US: Final = 24 * 3600 * 1_000_000
"""After its expiry, a row still says why its secret no longer works."""
EXTENSION_US_MIN: Final = 60 * 1_000_000  # so that many requests for tokens cause few writes
FORGOTTEN_AT_ONCE_MAX: Final = 500

_SELECT: Final = f"""
    SELECT id, provider_id, client, person, grant_ids, refresh_token IS NOT NULL AS can_refresh,
        created_at, expires_at, confirmed_at, ended_by, {{now}} AS read_at,
        EXISTS (SELECT 1 FROM revocations r WHERE r.kind = '{Kind.SIGN_OUT}' AND r.subject = s.id) AS is_revoked
    FROM sessions s WHERE person IS NOT NULL
"""
GET: Final = FreshSelect(f"{_SELECT} AND id = :id")
WITH_SECRET: Final = FreshSelect(f"{_SELECT} AND secret_digest = :secret_digest")
OPEN_ONES: Final = FreshSelect(f"{_SELECT} AND expires_at > {{now}} AND ended_by IS NULL")
SPEND_STATE: Final = Sql("""
    INSERT {ignore} INTO sessions (id, provider_id, client, created_at, expires_at, confirmed_at)
    VALUES (:id, :provider_id, :client, {now}, {now} + :flow_us, {now})
""")
OPEN: Final = Sql("""
    UPDATE sessions SET secret_digest = :secret_digest, person = :person, grant_ids = :grant_ids,
        first_claims = :first_claims, refresh_token = :refresh_token,
        check_at = CASE WHEN :refresh_token IS NOT NULL THEN {now} + :check_every_us END
    WHERE id = :id AND person IS NULL
""")
EXTEND: Final = Sql("UPDATE sessions SET expires_at = :expires_at_us WHERE id = :id AND ended_by IS NULL")
END: Final = Sql("""
    UPDATE sessions SET ended_by = :ended_by, refresh_token = NULL, check_at = NULL, expires_at = {now}
    WHERE id = :id AND ended_by IS NULL
""")
DUE: Final = Sql("""
    SELECT id FROM sessions WHERE check_at <= {now} AND expires_at > {now} AND provider_id = :provider_id
    ORDER BY check_at LIMIT :limit
""")
LEASE: Final = Sql("UPDATE sessions SET check_at = {now} + :lease_us WHERE id = :id AND check_at <= {now}")
LEASED: Final = Sql("SELECT id, refresh_token, first_claims, check_at FROM sessions WHERE id = :id {for_update}")
_HOLDS_LEASE: Final = "id = :id AND check_at = :check_at_us"
ROTATE: Final = Sql(f"UPDATE sessions SET refresh_token = :refresh_token WHERE {_HOLDS_LEASE}")
CONFIRM: Final = Sql(f"""
    UPDATE sessions SET person = :person, confirmed_at = :began_at_us, check_at = :began_at_us + :check_every_us
    WHERE {_HOLDS_LEASE}
""")
OUTDATED: Final = Sql("SELECT id FROM sessions WHERE expires_at < {now} - :kept_us ORDER BY expires_at LIMIT :limit")
FORGET: Final = Sql("DELETE FROM sessions WHERE id IN :ids")
FORGET_ALL: Final = Sql("DELETE FROM sessions")


@dataclass(frozen=True, slots=True, kw_only=True, repr=False)
class Lease:
    """Only its holder may spend the refresh token: a provider that sees one twice takes that for a theft."""

    id: str
    refresh_token: str  # sealed
    first_claims: Mapping[str, Any]
    check_at_us: int


def get(source: Source, session_id: str) -> Session | None:
    return _session_of(GET.first(source, id=session_id))


def with_secret(source: Source, secret_digest: str) -> Session | None:
    return _session_of(WITH_SECRET.first(source, secret_digest=secret_digest))


def of_person(source: Source, person: Person) -> list[Session]:
    """This reads all open sessions. Only the admin asks, and rarely."""
    found = filter(None, map(_session_of, OPEN_ONES.all(source)))
    return [one for one in found if (one.person.issuer, one.person.subject) == (person.issuer, person.subject)]


def spend_state(db: Database, session_id: str, provider_id: str, client: SessionClient) -> bool:
    """False: it was used before."""
    values = {"id": session_id, "provider_id": provider_id, "client": client.value, "flow_us": FLOW_US}
    return db.unit(lambda conn: SPEND_STATE.run(conn, values).rowcount) == 1


def open_for(
    conn: Connection,
    session_id: str,
    person: Person,
    *,
    secret_digest: str,
    grant_ids: Collection[str],
    first_claims: Mapping[str, Any],
    refresh_token: str | None,
) -> bool:
    """False: it is open already."""
    opened = OPEN.run(
        conn,
        id=session_id,
        secret_digest=secret_digest,
        person=to_json(asdict(person)),
        grant_ids=to_json(sorted(grant_ids)),
        first_claims=to_json(first_claims),
        refresh_token=refresh_token,
        check_every_us=CHECK_EVERY_US,
    )
    return opened.rowcount == 1


def extend(db: Database, session: Session) -> None:
    expires_at_us = min(session.read_at_us + IDLE_US[session.client], session.created_at_us + LIFETIME_US)
    if abs(expires_at_us - session.expires_at_us) >= EXTENSION_US_MIN:
        db.unit(lambda conn: EXTEND.run(conn, id=session.id, expires_at_us=expires_at_us))


def end(conn: Connection, session: Session, cause: SessionEnd) -> bool:
    """False: it had ended before."""
    if not END.run(conn, id=session.id, ended_by=cause.value).rowcount:
        return False
    revocations.add(conn, [Revocation(Kind.SIGN_OUT, session.id, session.created_at_us + LIFETIME_US)])
    return True


def due(db: Database, provider_id: str, limit: int) -> list[str]:
    return [row["id"] for row in DUE.all(db, provider_id=provider_id, limit=limit)]


def lease(db: Database, session_id: str) -> Lease | None:
    """None: another process has taken the check, or the session has ended."""

    def work(conn: Connection) -> Lease | None:
        if not LEASE.run(conn, id=session_id, lease_us=CHECK_LEASE_US).rowcount:
            return None
        return from_row(Lease, LEASED.one(conn, id=session_id))

    return db.unit(work)


def rotate(db: Database, held: Lease, refresh_token: str) -> None:
    db.unit(lambda conn: ROTATE.run(conn, id=held.id, check_at_us=held.check_at_us, refresh_token=refresh_token))


def confirm(db: Database, held: Lease, person: Person) -> None:
    """The confirmation counts from before the provider was asked."""
    values = {
        "id": held.id,
        "check_at_us": held.check_at_us,
        "person": to_json(asdict(person)),
        "began_at_us": held.check_at_us - CHECK_LEASE_US,
        "check_every_us": CHECK_EVERY_US,
    }
    db.unit(lambda conn: CONFIRM.run(conn, values))


def forget_outdated(db: Database) -> int:
    ids = [row["id"] for row in OUTDATED.all(db, kept_us=KEPT_US, limit=FORGOTTEN_AT_ONCE_MAX)]
    if ids:
        db.unit(lambda conn: FORGET.run(conn, ids=ids))
    return len(ids)


def forget_all(conn: Connection) -> None:
    FORGET_ALL.run(conn)


def _session_of(row: Mapping[str, Any] | None) -> Session | None:
    if row is None:
        return None
    person = json.loads(row["person"])
    ended_by = SessionEnd(row["ended_by"]) if row["ended_by"] else None
    if ended_by is None and row["is_revoked"]:  # the ledger has lost that write, and a host's file has told it again
        ended_by = SessionEnd.SIGNED_OUT
    return from_row(
        Session,
        row,
        person=Person(**person | {"groups": tuple(person["groups"])}),
        grant_ids=frozenset(json.loads(row["grant_ids"])),
        ended_by=ended_by,
    )

"""What the secret of a person's session gives. Nothing here waits for the provider.

A secret is `VERIFIER.CODE`. `fleet login` chooses its verifier, and the browser sees only the hash, the challenge.
"""

import hashlib
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Source
from fleet.ledger.records import events
from fleet.ledger.records.access import grants, providers, sessions
from fleet.model.access.actor import SIGN_IN
from fleet.model.access.grant import Grant, choices
from fleet.model.access.session import Session, SessionEnd, actor_of
from fleet.model.errors import Forbidden, ProviderUnavailable, Unauthenticated
from fleet.model.input_errors import invalid
from fleet.services.access.caller import Caller

REFRESH_TOKEN: Final = "refresh token"  # the purpose of its seal  # noqa: S105
ENDS: Final[Mapping[SessionEnd, str]] = {
    SessionEnd.SIGNED_OUT: "you have signed out",
    SessionEnd.BY_ADMIN: "the admin has signed you out",
    SessionEnd.REFUSED: "the identity provider no longer accepts your sign-in",
    SessionEnd.NO_GRANT: "your grant was removed or changed",
    SessionEnd.UNREADABLE: "the cluster's secrets were replaced",
    SessionEnd.OTHER_PROVIDER: "the admin has changed the identity provider",
    SessionEnd.UNKNOWN: "the cluster does not know this sign-in",
    SessionEnd.EXPIRED: "your sign-in has expired",
    SessionEnd.UNCONFIRMED: "your sign-in has expired, because the identity provider does not renew it",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class SessionGrants:
    session: Session
    grants: list[Grant]

    @property
    def choices(self) -> list[Grant]:
        return choices(self.grants)

    def choose(self, grant_id: str | None, namespace: str | None) -> Grant:
        """In a namespace, take the highest role."""
        offered = self.choices
        namespaces = list(dict.fromkeys(grant.namespace for grant in offered))
        if grant_id is not None:
            chosen = next((grant for grant in self.grants if grant.id == grant_id), None)
            if chosen is None:
                detail = f"{ENDS[SessionEnd.NO_GRANT]}; sign in again, or use another"
                raise Unauthenticated(detail, ended_by=SessionEnd.NO_GRANT, namespaces=namespaces)
            return chosen
        names = ", ".join(namespaces)
        if namespace is None and len(offered) > 1:
            raise invalid("namespace", f"is needed, because you have several grants, in: {names}")
        chosen = next((grant for grant in offered if namespace in {None, grant.namespace}), None)
        if chosen is None:
            raise Forbidden(
                f"this sign-in is only for: {names}; after a new grant, sign in again", namespaces=namespaces
            )
        return chosen


def challenge_of(verifier: str) -> str:
    return hashlib.sha256(verifier.encode()).hexdigest()


def secret_digest(challenge: str, code: str) -> str:
    return hashlib.sha256(f"{challenge}.{code}".encode()).hexdigest()


def find(db: Database, secret: str) -> Session | None:
    verifier, _, code = secret.partition(".")
    return sessions.with_secret(db, secret_digest(challenge_of(verifier), code))


def ended(cause: SessionEnd) -> Unauthenticated:
    return Unauthenticated(f"{ENDS[cause]}; sign in again", ended_by=cause)


def require_usable(db: Database, session: Session) -> SessionGrants:
    if session.end is not None:
        raise ended(session.end)
    provider = providers.get(db)
    if provider is None or provider.id != session.provider_id:
        raise ended(SessionEnd.OTHER_PROVIDER)
    held = grants_of(db, session)
    if not held:
        raise ended(SessionEnd.NO_GRANT)
    if not session.is_confirmed:
        raise ProviderUnavailable(
            "the identity provider has not confirmed your sign-in for almost an hour; try again later, or use a key"
        )
    return SessionGrants(session=session, grants=held)


def grants_of(source: Source, session: Session) -> list[Grant]:
    return [grant for grant in grants.of_person(source, session.person) if grant.id in session.grant_ids]


def caller_of(db: Database, session_id: str, grant_id: str) -> Caller | None:
    """Return the person behind a token, unless the session or the grant has ended."""
    session = sessions.get(db, session_id)
    if session is None or not session.is_usable:
        return None
    grant = grants.of_session(db, grant_id, session.provider_id, session.person)
    if grant is None:
        return None
    return Caller(
        namespace=grant.namespace, rights=grant.rights, person=session.person, grant_id=grant.id, session_id=session.id
    )


def end(db: Database, session: Session, cause: SessionEnd) -> bool:
    """False: it had ended before."""
    person = session.person
    about = {"person": person.name, "subject": person.subject, "client": session.client}

    def work(conn: Connection) -> bool:
        if not sessions.end(conn, session, cause):
            return False
        if cause is SessionEnd.SIGNED_OUT:
            by = actor_of(person, frozenset(grant.namespace for grant in grants_of(conn, session)))
            events.record(conn, "cluster", "authentication", "signed out", about, by=by)
        else:
            events.record(conn, "cluster", "authentication", "session ended", about | {"cause": cause}, by=SIGN_IN)
        return True

    return db.unit(work) or session.ended_by is None  # the reply to the commit may have been lost

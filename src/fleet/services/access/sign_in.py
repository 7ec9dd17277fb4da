"""The code flow of OpenID Connect, from the sign-in page to a session (docs/adr/0094).

`begin` stores nothing. The browser keeps the sealed flow and returns it to `finish`, on any API host, so only that
browser can use its `state`. For `fleet login`, the browser gets only a code, which the person types into the terminal.
"""

import hashlib
import json
import secrets
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from typing import TYPE_CHECKING, Final

from sqlalchemy import Connection

from fleet.ledger.capacity import cluster
from fleet.ledger.db.database import Database
from fleet.ledger.records import events
from fleet.ledger.records.access import people, provider_problems, providers, sessions, sign_ins
from fleet.ledger.records.access.providers import StoredProvider
from fleet.model.access.actor import Actor
from fleet.model.access.grant import Grant
from fleet.model.access.person import Person
from fleet.model.access.session import FLOW_US, SessionClient, actor_of
from fleet.model.errors import Conflict, Forbidden, ProviderRefusesClient, Unauthenticated
from fleet.services.access.sealing import seal, unseal
from fleet.services.access.sessions import REFRESH_TOKEN, challenge_of, secret_digest

if TYPE_CHECKING:
    from fleet.services.access.identity_provider import Identity, ProviderClient, Tokens

CODE_ALPHABET: Final = "ABCDEFGHJKLMNPQRSTUVWXYZ23456789"
CODE_CHARACTERS: Final = 16  # 80 bits: the sender of a link knows the rest of the secret
GROUPS_NAMED_MAX: Final = 20
_FLOW: Final = "sign-in flow"


@dataclass(frozen=True, slots=True, kw_only=True, repr=False)
class _Flow:
    provider_id: str
    state: str
    nonce: str
    code_verifier: str
    terminal_challenge: str | None
    expires_at_us: int

    @property
    def client(self) -> SessionClient:
        return SessionClient.BROWSER if self.terminal_challenge is None else SessionClient.TERMINAL

    @property
    def session_id(self) -> str:
        return hashlib.sha256(self.state.encode()).hexdigest()


@dataclass(frozen=True, slots=True, kw_only=True, repr=False)
class Begun:
    authorization_url: str
    flow: str


@dataclass(frozen=True, slots=True, kw_only=True, repr=False)
class Finished:
    person: str
    secret: str | None  # for the browser
    terminal_code: str | None


def discover(provider: StoredProvider) -> "ProviderClient":
    from fleet.services.access import identity_provider  # noqa: PLC0415 - the API starts faster without Authlib

    return identity_provider.discover(provider.settings)


def begin(db: Database, auth_secret: str, terminal_challenge: str | None) -> Begun:
    provider = _require_provider(db)
    flow = _Flow(
        provider_id=provider.id,
        state=secrets.token_urlsafe(),
        nonce=secrets.token_urlsafe(),
        code_verifier=secrets.token_urlsafe(48),
        terminal_challenge=terminal_challenge,
        expires_at_us=cluster.now_us(db) + FLOW_US,
    )
    url = discover(provider).authorization_url(state=flow.state, nonce=flow.nonce, code_verifier=flow.code_verifier)
    return Begun(authorization_url=url, flow=seal(auth_secret, _FLOW, json.dumps(asdict(flow))))


def finish(db: Database, auth_secret: str, *, sealed_flow: str, state: str, code: str, address: str) -> Finished:
    provider = _require_provider(db)
    flow = _spend(db, auth_secret, provider, sealed_flow, state)
    identity, tokens = _identify(db, provider, flow, code, address)
    person = identity.person
    grants = people.record(db, person)
    about = {"person": person.name, "subject": person.subject, "client": flow.client, "address": address}
    if not grants:
        _record_refusal(db, about | {"reason": "no grant"}, actor_of(person, frozenset()))
        raise _without_grant(person)
    verifier = secrets.token_urlsafe()
    terminal_code = "".join(secrets.choice(CODE_ALPHABET) for _ in range(CODE_CHARACTERS))
    refresh_token = tokens.refresh_token

    def work(conn: Connection) -> None:
        is_new = sessions.open_for(
            conn,
            flow.session_id,
            person,
            secret_digest=secret_digest(flow.terminal_challenge or challenge_of(verifier), terminal_code),
            grant_ids=[grant.id for grant in grants],
            first_claims=identity.first_claims,
            refresh_token=refresh_token and seal(auth_secret, REFRESH_TOKEN, refresh_token),
        )
        if is_new:
            _record_sign_in(conn, person, grants, about)

    db.unit(work)
    if flow.client is SessionClient.TERMINAL:
        return Finished(person=person.name, secret=None, terminal_code=terminal_code)
    return Finished(person=person.name, secret=f"{verifier}.{terminal_code}", terminal_code=None)


def _require_provider(db: Database) -> StoredProvider:
    provider = providers.get(db)
    if provider is None:
        raise Conflict("this cluster has no identity provider; use a key", state="no_provider")
    return provider


def _spend(db: Database, auth_secret: str, provider: StoredProvider, sealed_flow: str, state: str) -> _Flow:
    text = unseal(auth_secret, _FLOW, sealed_flow)
    flow = None if text is None else _Flow(**json.loads(text))
    if flow is None or not secrets.compare_digest(flow.state.encode(), state.encode()):
        raise Unauthenticated("this sign-in was not begun in this browser tab; sign in again")
    if flow.provider_id != provider.id or flow.expires_at_us <= cluster.now_us(db):
        raise Unauthenticated("this sign-in has expired; sign in again")
    if not sessions.spend_state(db, flow.session_id, provider.id, flow.client):
        raise Unauthenticated("this sign-in was used before; sign in again")
    return flow


def _identify(
    db: Database, provider: StoredProvider, flow: _Flow, code: str, address: str
) -> tuple["Identity", "Tokens"]:
    """Anyone can send a wrong code, so the provider's refusal of it is neither an event nor a condition."""
    client = discover(provider)
    try:
        tokens = client.redeem(code, flow.code_verifier)
    except ProviderRefusesClient as error:
        provider_problems.store_exchange(db, provider, error.detail)
        raise
    provider_problems.store_exchange(db, provider, None)
    try:
        return client.identify(tokens, flow.nonce), tokens
    except Unauthenticated as error:
        about = {"client": flow.client, "address": address, "reason": error.detail}
        _record_refusal(db, about, Actor(f"address:{address}"))
        raise


def _record_sign_in(conn: Connection, person: Person, grants: Sequence[Grant], about: dict[str, str]) -> None:
    namespaces = frozenset(grant.namespace for grant in grants)
    sign_ins.record(conn, actor_of(person, namespaces), about | {"namespaces": sorted(namespaces)})


def _record_refusal(db: Database, about: dict[str, str], by: Actor) -> None:
    db.unit(lambda conn: events.record(conn, "cluster", "authentication", "sign-in refused", about, "warning", by=by))


def _without_grant(person: Person) -> Forbidden:
    """The person cannot look any of this up at the provider."""
    groups = person.groups[:GROUPS_NAMED_MAX]
    facts = [
        f"your subject is {person.subject}",
        f"your address is {person.email}" if person.email else "the provider has verified no address",
        f"your groups are {', '.join(groups)}" if groups else "the provider has named no group",
    ]
    detail = f"you have no access to this cluster yet; ask its admin for a grant, and say that {'; '.join(facts)}"
    return Forbidden(detail, subject=person.subject, email=person.email, groups=list(groups))

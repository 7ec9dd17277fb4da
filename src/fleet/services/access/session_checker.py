"""Asks the provider again about each person who is signed in, and notes when the provider fails.

Each API process runs one in a thread of its own, so no request waits for the provider, and an open console needs none.

| a check stops after | result |
|---|---|
| taking the lease | another process checks the session when the lease has expired |
| the provider has rotated the refresh token | the provider refuses the stored one, and the person signs in again |
| storing the new refresh token | the next check uses it |
"""

import threading
import time
from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from fleet.ledger.db.database import Database
from fleet.ledger.records.access import people, provider_problems, providers, sessions
from fleet.ledger.records.access.providers import StoredProvider
from fleet.model.access.session import SessionEnd
from fleet.model.errors import ProviderUnavailable, Unauthenticated
from fleet.services.access.sealing import seal, unseal
from fleet.services.access.sessions import REFRESH_TOKEN, end, grants_of
from fleet.services.access.sign_in import discover
from fleet.telemetry import get_logger, logged_errors

if TYPE_CHECKING:
    from fleet.services.access.identity_provider import ProviderClient

POLL_SECONDS: Final = 5.0
PROBE_SECONDS: Final = 60.0
CHECKS_IN_A_ROUND_MAX: Final = 50

_log = get_logger(__name__)


class SessionChecker:
    def __init__(self, db: Database, auth_secret: str, elapsed: Callable[[], float] = time.monotonic) -> None:
        self.stop = threading.Event()
        self._db = db
        self._auth_secret = auth_secret
        self._elapsed = elapsed
        self._tidy_at = float("-inf")

    def run(self) -> None:
        errors = logged_errors(_log, "sessions.check_postponed", "sessions.check_broke")
        while not self.stop.wait(POLL_SECONDS):
            with errors:
                self.run_once()

    def run_once(self) -> None:
        db = self._db
        provider = providers.get(db)
        if self._elapsed() >= self._tidy_at:
            provider_problems.forget_those_of_earlier_settings(db, provider)
            if sessions.forget_outdated(db) < sessions.FORGOTTEN_AT_ONCE_MAX:
                self._tidy_at = self._elapsed() + PROBE_SECONDS
        if provider is None:
            return
        due = sessions.due(db, provider.id, CHECKS_IN_A_ROUND_MAX)
        age_seconds = provider_problems.discovery_age_seconds(db, provider)
        if not due and age_seconds is not None and age_seconds < PROBE_SECONDS:
            return
        try:
            client = discover(provider)
        except ProviderUnavailable as error:
            provider_problems.store_discovery(db, provider, error.detail)
            return
        provider_problems.store_discovery(db, provider, None)
        for session_id in due:
            if self.stop.is_set():
                return
            self._check(provider, client, session_id)

    def _check(self, provider: StoredProvider, client: "ProviderClient", session_id: str) -> None:
        """Only the provider's refusal ends a session. After other failures, it lapses until a check succeeds."""
        db = self._db
        lease = sessions.lease(db, session_id)
        session = None if lease is None else sessions.get(db, session_id)
        if lease is None or session is None:
            return
        refresh_token = unseal(self._auth_secret, REFRESH_TOKEN, lease.refresh_token)
        if refresh_token is None or session.end is not None:
            end(db, session, session.end or SessionEnd.UNREADABLE)
            return
        try:
            tokens = client.refresh(refresh_token)
        except Unauthenticated:
            end(db, session, SessionEnd.REFUSED)
            return
        except ProviderUnavailable as error:
            provider_problems.store_exchange(db, provider, error.detail)
            return
        if tokens.refresh_token is not None:
            sessions.rotate(db, lease, seal(self._auth_secret, REFRESH_TOKEN, tokens.refresh_token))
        try:
            person = client.identify_again(tokens, lease.first_claims)
        except (Unauthenticated, ProviderUnavailable) as error:
            provider_problems.store_exchange(db, provider, error.detail)
            return
        people.record(db, person)
        if grants_of(db, replace(session, person=person)):
            sessions.confirm(db, lease, person)
        else:
            end(db, session, SessionEnd.NO_GRANT)
        provider_problems.store_exchange(db, provider, None)

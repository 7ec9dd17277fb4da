"""The services of sign-in on a ledger, with a mock as the provider."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict
from unittest.mock import Mock

from fleet.ledger.db.database import Database
from fleet.model.errors import Unauthenticated
from fleet.services.access import sign_in
from fleet.services.access.authentication import Authenticator, DatabaseClock
from fleet.services.access.session_checker import SessionChecker
from tests.support.ledger.fleet_setup import execute
from tests.support.ledger.grant_setup import set_provider
from tests.support.services.key_site import SECRET
from tests.support.services.mock_provider import MockProvider

HERE = "127.0.0.1"


def let_pass(db: Database, minutes: float) -> None:
    """Make all sessions that much older."""
    shifts = ", ".join(f"{name} = {name} - :us" for name in ("created_at", "expires_at", "confirmed_at", "check_at"))
    execute(db, f"UPDATE sessions SET {shifts}", us=int(minutes * 60_000_000))


class SignInSite:
    def __init__(self, db: Database, provider: MockProvider) -> None:
        self.db = db
        self.provider = provider
        self.auth = Authenticator(db, SECRET, DatabaseClock(db), Mock())
        set_provider(db, **asdict(provider.settings()))

    def visit_provider(self, subject: str, challenge: str | None = None) -> dict[str, str]:
        """Return the arguments of `finish`."""
        begun = sign_in.begin(self.db, SECRET, challenge)
        return {"sealed_flow": begun.flow, **self.provider.authorize(begun.authorization_url, subject)}

    def finish(self, arguments: dict[str, str]) -> sign_in.Finished:
        return sign_in.finish(self.db, SECRET, address=HERE, **arguments)

    def secret_of(self, subject: str) -> str:
        return str(self.finish(self.visit_provider(subject)).secret)

    def token(self, secret: str, namespace: str | None = None) -> str:
        return self.auth.session_token(secret, HERE, None, namespace).token

    def accepts(self, token: str) -> bool:
        """Requests and consoles must agree."""
        is_valid = self.auth.key_is_valid(token)
        try:
            self.auth.verify(token, HERE)
        except Unauthenticated:
            assert not is_valid
            return False
        assert is_valid
        return True

    def check_after(self, minutes: float) -> None:
        let_pass(self.db, minutes)
        SessionChecker(self.db, SECRET).run_once()


@contextmanager
def sign_in_site(db: Database) -> Iterator[SignInSite]:
    with MockProvider() as provider:
        yield SignInSite(db, provider)

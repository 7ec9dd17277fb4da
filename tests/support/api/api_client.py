"""The API in the test's own process."""

import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from starlette.testclient import TestClient

from fleet import bootstrap
from fleet.api.app import create_app
from fleet.config import load_settings
from fleet.ledger.db.database import Database
from fleet.ledger.records.access import namespaces
from fleet.services.access.authentication import Authenticator, Caller, DatabaseClock
from fleet.services.access.failed_logins import FailedLogins
from fleet.services.base.context import Context
from tests.support.api.served import SECRET, As
from tests.support.databases.quick_schema import migrate_quickly
from tests.support.ledger.example_settings import state_example_settings

ADMIN = Caller(namespace="system", key="test")
TOKEN = "needs-no-login"


def client_for(context: Context, caller: Callable[[], Caller] = lambda: ADMIN) -> TestClient:
    """Requests come from `caller` unless they carry a token of their own."""
    db = context.database
    auth = Authenticator(db, SECRET, DatabaseClock(db), FailedLogins(None, lambda _counter: None, time.time))
    auth.cached = lambda token: caller() if token == TOKEN else None
    return TestClient(create_app(context, auth), headers={"Authorization": f"Bearer {TOKEN}"})


@contextmanager
def admin_on_sqlite(folder: Path) -> Iterator[As]:
    with closing(Database(f"sqlite:///{folder}/ledger.db")) as db:
        migrate_quickly(db)
        state_example_settings(db)
        namespaces.ensure(db, "system")
        settings = load_settings(
            None,
            {
                "FLEET_BLOBS_PATH": str(folder),
                "FLEET_SNAPSHOTS_PATH": f"{folder}/snapshots",
                "FLEET_REDIS_URL": f"unix://{folder}/no-redis",
            },
        )
        with client_for(bootstrap.with_parts(settings, db, lambda _wake: None, {})) as client:
            yield As.with_token(client, TOKEN)

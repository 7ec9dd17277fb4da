"""Node tokens and keys expire with the key that created them."""

from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest
from starlette.testclient import TestClient

from fleet import bootstrap
from fleet.config import load_settings
from fleet.ledger.db.database import Database
from fleet.ledger.records.access import namespaces
from fleet.model.base.timestamps import iso
from fleet.services.access.authentication import Caller
from tests.support.api.api_client import ADMIN, client_for
from tests.support.databases.quick_schema import migrate_quickly

END_SECONDS = 4_000_000_000
END_US = END_SECONDS * 1_000_000


@pytest.fixture
def callers() -> list[Caller]:
    """Requests come from the last one."""
    return [replace(ADMIN, expires_at_us=END_US)]


@pytest.fixture
def client(ledger_url: str, tmp_path: Path, callers: list[Caller]) -> Iterator[TestClient]:
    with closing(Database(ledger_url)) as db:
        migrate_quickly(db)
        namespaces.ensure(db, "system")
        settings = load_settings(None, {"FLEET_BLOBS_PATH": str(tmp_path)})
        with client_for(bootstrap.with_parts(settings, db, lambda _wake: None, {}), lambda: callers[-1]) as api:
            api.post("/nodes", json={"name": "n1", "backend": "simulated"}).raise_for_status()
            yield api


def status_at(client: TestClient, token: str, seconds: int) -> int:
    client.app.state.authenticator.clock = lambda: seconds
    return client.get("/operations", headers={"Authorization": f"Bearer {token}"}).status_code


def test_node_token_expires_with_the_callers_key(client: TestClient, callers: list[Caller]) -> None:
    retry = {"Idempotency-Key": "once"}
    first = client.post("/nodes/n1/token", headers=retry).json()
    token = first["token"]

    assert first["expires_at"] == iso(END_US)
    assert (status_at(client, token, END_SECONDS - 1), status_at(client, token, END_SECONDS)) == (200, 401)
    for edited in (f"{token}0", f"{token}x", token.partition("~")[0]):
        assert status_at(client, edited, END_SECONDS - 1) == 401

    callers.append(ADMIN)
    assert client.post("/nodes/n1/token", headers=retry).json() == first
    permanent = client.post("/nodes/n1/token").json()
    assert (permanent["expires_at"], status_at(client, permanent["token"], END_SECONDS)) == (None, 200)


def test_key_expires_with_the_callers_key(client: TestClient) -> None:
    keys = "/auth/namespaces/system/keys"

    created = client.post(keys, json={"name": "k"}).json()
    rotated = client.post(f"{keys}/k/rotate", json={"grace_seconds": 60}).json()

    assert created["expires_at"] == rotated["expires_at"] == iso(END_US)

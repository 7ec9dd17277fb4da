"""Read a ledger through the API with a frozen clock, so that responses are reproducible."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager, nullcontext
from pathlib import Path
from typing import Any

import httpx
from starlette.testclient import TestClient

from fleet import bootstrap
from fleet.config import load_settings
from fleet.ledger.db.database import Database
from tests.support.api.api_client import client_for
from tests.support.databases import time_travel

QUERIES = {
    "/placements/capacity": "?cpus=1&memory_mb=512&disk_gb=1",
    # These lists are longer than a default page.
    "/decisions": "?limit=1000",
    "/instances": "?limit=1000",
    "/operations": "?limit=1000",
}
MORE = ("/instances?state=deleted", "/sf/instances", "/sf/nodes", "/sf/auth/namespaces")
NOT_STORED = {
    "/metrics",
    "/healthz",
    "/readyz",
    "/images/files/{sha256}",
    "/instances/{uuid}/console",
    "/instances/{uuid}/load",
    "/instances/{uuid}/screenshot",
    "/nodes/{name}/load-history",
    "/notifications/tests/{test_id}",
    "/placements/stages",
    "/snapshots/{snapshot}/disk",
    "/snapshots/{snapshot}/files",
    "/snapshots/{snapshot}/files/{file}",
    "/status",
    "/storage/leftovers",
    "/storage/leftovers/{leftover_id}",
}
LONG = {"/decisions/{uuid}/inputs", "/decisions/{uuid}/events"}
"""The snapshot and the events of an instance have the same; one of each is enough."""


@contextmanager
def api(database_url: str, at_us: int | None, key: str, config: Path | None = None) -> Iterator[TestClient]:
    """Serve a ledger at a fixed time, or else at the present one, with the given admin key."""
    context = bootstrap.with_parts(load_settings(config, {}), Database(database_url), lambda _wake: None, {})
    with (
        closing(context.database),
        nullcontext() if at_us is None else time_travel.still(context.database, at_us),
        client_for(context) as client,
    ):
        client.headers["Authorization"] = f"Bearer {login(client, 'system', key).json()['token']}"
        yield client


def login(client: httpx.Client, namespace: str, key: str) -> httpx.Response:
    """Ask for a token."""
    answer: httpx.Response = client.post("/auth", json={"namespace": namespace, "key": key})
    return answer


def answers(client: httpx.Client) -> dict[str, Any]:
    """Return the response to every GET. Detail routes are called for every listed object."""
    found: dict[str, Any] = {}
    routes = client.get("/openapi.json").json()["paths"]
    for route in sorted(path for path, methods in routes.items() if "get" in methods and path not in NOT_STORED):
        paths = list(_filled(route, found))
        for path in paths[:1] if route in LONG else paths:
            asked = path + QUERIES.get(path, "")
            found[asked] = client.get(asked).json()
    return found | {path: client.get(path).json() for path in MORE}


def _filled(route: str, found: dict[str, Any]) -> Iterator[str]:
    start, brace, rest = route.partition("/{")
    if not brace:
        yield route
        return
    parameter, _, end = rest.partition("}")
    for item in found[start + QUERIES.get(start, "")].get("items", ()):
        name = next(item[key] for key in (parameter, "name", "id") if key in item)
        yield from _filled(f"{start}/{name}{end}", found)

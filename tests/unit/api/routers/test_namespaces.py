"""A client that parses by Content-Type fails on an empty body that is declared as JSON."""

from pathlib import Path

import pytest

from fleet.api.routers import namespaces
from tests.support.api.api_client import admin_on_sqlite


def test_204_has_no_content_type(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(namespaces, "REVOCATION_SECONDS", 0)
    with admin_on_sqlite(tmp_path) as admin:
        admin.post("/nodes", {"name": "n1", "backend": "simulated"})
        admin.post("/nodes/n1/token")
        admin.post("/auth/namespaces", {"name": "ci"})
        admin.post("/auth/namespaces/ci/keys", {"name": "k"})

        for path in ("/nodes/n1/token", "/nodes/n1", "/auth/namespaces/ci/keys/k", "/auth/namespaces/ci"):
            response = admin.delete(path)
            assert (response.status_code, response.headers.get("content-type")) == (204, None), path

"""Helpers that list and delete a namespace's claims over HTTP."""

from __future__ import annotations

from typing import Any

from tests.support.api.served import As


def path(name: str, claim: str = "") -> str:
    """Return the URL path of a namespace's claims, or of one claim."""
    return f"/auth/namespaces/{name}/claims" + (f"/{claim}" if claim else "")


def claims_of(admin: As, name: str) -> list[dict[str, Any]]:
    """Return all claims. No test namespace has more than one page."""
    answer = admin.get(path(name))
    assert answer.status_code == 200, answer.text
    items: list[dict[str, Any]] = answer.json()["items"]
    return items


def give_back(admin: As, name: str) -> None:
    """Delete all claims, because they reserve capacity that other tests need."""
    for claim in claims_of(admin, name):
        assert admin.delete(path(name, claim["uuid"])).status_code == 200

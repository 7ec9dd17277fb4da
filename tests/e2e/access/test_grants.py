"""`fleet identity-provider` and `fleet grant`, against a provider that answers."""

from contextlib import closing
from dataclasses import replace

import pytest

from fleet.ledger.db.database import Database
from fleet.ledger.records.access import people
from tests.support.api.scripted_api import dead_host
from tests.support.ledger.grant_setup import ALICE
from tests.support.services.mock_provider import MockProvider

pytestmark = pytest.mark.system
SECRET = "sesame-of-the-client"
CLIENT = ("--client-id", "fleet", "--public-url", "https://fleet.example.org/")


def test_provider_is_set_granted_against_and_removed(served, fleet, admin, new_name, tmp_path):
    shop = new_name("shop")
    fleet("namespace", "create", shop)
    (tmp_path / "secret").write_text(f"{SECRET}\n")
    kim = (shop, "--email", "Kim@Example.org")
    assert "fleet identity-provider set" in fleet("grant", "create", *kim, "--role", "viewer").err
    with dead_host() as dead:
        assert "cannot be reached" in fleet("identity-provider", "set", dead, *CLIENT).err
        assert "--client-id: is missing" in fleet("identity-provider", "set", dead).err

    with MockProvider() as provider:
        setting = ("identity-provider", "set", provider.issuer, *CLIENT, "--client-secret-file", f"{tmp_path}/secret")
        assert fleet(*setting, "--dry-run").code == 0
        assert fleet("identity-provider", "show").code == 1
        shown = fleet(*setting, "--json")
    assert (shown.json["redirect_uri"], shown.json["has_client_secret"]) == ("https://fleet.example.org/sign-in/", True)
    assert SECRET not in shown.out + admin.get("/admin/events").text

    granted = fleet("grant", "create", *kim, "--role", "operator", "--tag", "role=web", "--json").json
    assert (granted["holder"], granted["tag"], granted["subject"]) == ("kim@example.org", "role=web", None)
    with closing(Database(served.database_url)) as db:
        people.record(db, replace(ALICE, issuer=provider.issuer, email="kim@example.org"))
    assert f"{shop}: operator for role=web" in fleet("grant", "people").out
    assert fleet("grant", "delete", *kim, "--dry-run").code == 0

    assert fleet("identity-provider", "remove").code == 0
    assert [grant["state"] for grant in fleet("grant", "list", shop, "--json").json["items"]] == ["inactive"]
    assert fleet("grant", "delete", *kim).code == 0
    assert f"has no grant in {shop}" in fleet("grant", "delete", *kim).err

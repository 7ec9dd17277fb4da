"""The identity provider, grants and people."""

from contextlib import closing
from dataclasses import replace

import pytest

from fleet.ledger.db.database import Database
from fleet.ledger.records.access import people, providers
from tests.e2e.web.steps import MARKUP
from tests.support.api.served import As, Served
from tests.support.ledger.grant_setup import ALICE
from tests.support.programs.browser import Page
from tests.support.services.mock_provider import MockProvider

pytestmark = pytest.mark.system


def test_provider_is_set_and_a_person_gets_and_loses_a_role(served: Served, admin: As, page: Page) -> None:
    page.sign_in("system", served.admin_key)
    page.visit("people")
    with MockProvider() as provider, closing(Database(served.database_url)) as db:
        page.activate("Set provider")
        page.fill("Issuer", provider.issuer)
        page.fill("Client id", "fleet")
        page.fill("Client secret", "sesame")
        page.sees("only if the provider answers")
        assert provider.paths == []
        page.activate("Save")
        page.sees(f"redirect to {served.url}/sign-in/")
        page.activate("Close")
        page.activate("Change")
        page.fill("Groups claim", "roles")
        page.sees("ends the sessions")
        page.activate("Save")
        page.sees("redirect to")
        page.activate("Close")
        settings = providers.get(db).settings
        assert (settings.groups_claim, settings.client_secret) == ("roles", "sesame")
        people.record(db, replace(ALICE, issuer=provider.issuer, groups=(MARKUP,)))

    page.activate("Grant a role")
    page.fill("Group", MARKUP)
    page.fill("Namespace", "system")
    page.choose("Role", "operator")
    page.sees("start, stop and reboot")
    page.activate("Grant")
    page.sees(f"operator, through {MARKUP}")
    page.activate("End sessions")
    page.sees("The grants stay")
    page.activate("End sessions")
    page.sees("can sign in again")
    page.activate("Close")
    page.activate("Delete")
    page.sees("end at once")
    page.activate("Delete")
    page.sees("No person or group has a role")
    page.activate("Remove")
    page.sees("their grants become inactive")
    page.activate("Remove")

    page.sees("Only keys get in")
    assert admin.get("/auth/identity-provider").status_code == 404

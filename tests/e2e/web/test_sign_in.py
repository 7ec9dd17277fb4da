"""Signing in through a real provider, and signing out."""

import subprocess
from contextlib import closing
from dataclasses import asdict

import pytest

from fleet.ledger.db.database import Database
from fleet.ledger.records.access import grants
from fleet.trial.control_plane import command_path
from tests.servers import wait_until
from tests.support.api.served import As, clean_environment
from tests.support.ledger.grant_setup import BY, grant, set_provider
from tests.support.programs.oidc_provider import OidcProvider

pytestmark = pytest.mark.system

KEPT = "JSON.parse(sessionStorage['fleet.console'])"
ACCOUNTS = {"ann": {"email": "ann@example.org", "email_verified": True}, "bob": {"groups": ["staff"]}, "eve": {}}


@pytest.fixture(scope="module")
def db(served):
    with closing(Database(served.database_url)) as database, OidcProvider(served.url, ACCOUNTS) as provider:
        set_provider(database, **asdict(provider.settings))
        yield database


@pytest.fixture
def page(browser, served, db):
    browser.send("Network.clearBrowserCookies")
    load(browser, f"{served.url}/#/snapshots")
    yield browser
    load(browser, served.url)
    browser.wait_for("document.readyState === 'complete' && $('#sign-out')")
    browser.run("$('#sign-out').click()")


def load(page, url):
    page.send("Page.navigate", url="about:blank")
    page.send("Page.navigate", url=url)


def log_in_at_provider(page, subject):
    page.wait_for("document.title === 'Provider' && $('button')")
    page.run(f"$('input').value = '{subject}'; $('button').click()")


def sign_out_and_await_the_end(page, served):
    with As.with_token(served.client(), page.run(f"{KEPT}.token")) as copy:
        assert copy.get("/instances").status_code == 200
        page.activate("Sign out")
        wait_until(lambda: copy.get("/instances").status_code == 401, seconds=60, what="the end of the token")


def test_person_chooses_a_namespace_switches_and_signs_out(page, served, db):
    grant(db, "shop", "operator", "role=web", email="ann@example.org")
    grant(db, "lab", "owner", subject="ann")

    page.activate("Sign in with 127.0.0.1")
    log_in_at_provider(page, "ann")
    page.activate("shop: operator of role=web")

    page.sees("Sign out")
    assert page.texts("#person") == ["ann@example.org"]
    assert page.run("location.href") == f"{served.url}/#/snapshots"
    assert page.texts("#user") == ["shop"]
    page.activate("Switch")
    page.activate("lab: owner")
    page.wait_for("$('#user')?.innerText === 'lab'")
    sign_out_and_await_the_end(page, served)


def test_token_renews_itself_until_the_grant_is_removed(page, db):
    granted = grant(db, "shop", "viewer", group="staff")
    page.activate("Sign in with")
    log_in_at_provider(page, "bob")
    page.sees("Sign out")

    page.run("import('/lib/api.js').then(({ session }) => void (session.token = 'expired'))")
    assert page.run("import('/lib/api.js').then(({ get }) => get('/auth/permissions'))")["role"] == "viewer"

    db.unit(lambda conn: grants.delete(conn, granted, by=BY))
    page.sees("grant was removed or changed; sign in again")


def test_refusals_say_why(page, served):
    page.activate("Sign in with")
    log_in_at_provider(page, "eve")
    page.sees("your subject is eve")

    load(page, f"{served.url}/sign-in/?code=of-someone-else&state=theirs")
    page.sees("not begun in this browser tab")
    assert page.run("location.search") == ""


def test_fleet_login_takes_the_code_that_the_browser_shows(page, served, db, tmp_path):
    grant(db, "ops", "owner", subject="bob")
    command = [command_path("fleet"), "login", "--url", served.url, "--no-browser"]
    environ = clean_environment() | {"XDG_STATE_HOME": str(tmp_path), "XDG_CACHE_HOME": str(tmp_path)}
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    with subprocess.Popen(command, env=environ, text=True, **pipes) as process:
        load(page, next(line.strip() for line in process.stderr if "://" in line))
        page.sees("only if you have just run fleet login yourself")
        page.activate("Continue")
        log_in_at_provider(page, "bob")
        page.sees("Give it to nobody")
        out, _ = process.communicate(page.texts(".secret code")[0] + "\n", 60)

    assert out == f"Signed in to {served.url} as bob, in ops (owner).\n"
    assert page.run(KEPT) is None


def test_sign_out_ends_the_token_of_a_key(page, served):
    page.sign_in("system", served.admin_key)

    sign_out_and_await_the_end(page, served)

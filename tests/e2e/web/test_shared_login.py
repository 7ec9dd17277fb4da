"""The login that the open tabs share, the version, and the manual."""

from collections.abc import Iterator
from pathlib import Path

import pytest

import fleet
from tests.e2e.web.steps import sign_in_to_new_namespace
from tests.support.api.served import As, Names, Served
from tests.support.programs.browser import Frame, Page, open_page

pytestmark = pytest.mark.system

TOKEN = "JSON.parse(sessionStorage['fleet.console'] ?? null)?.token"


@pytest.fixture
def page(served: Served, tmp_path: Path) -> Iterator[Page]:
    """A browser for each test, so that no tab stays open."""
    with open_page(served.url, tmp_path) as tab:
        yield tab


def test_new_tab_shares_the_token_and_signs_all_out(served: Served, page: Page) -> None:
    page.sign_in("system", served.admin_key)
    page.visit("settings")
    token = page.run(TOKEN)
    first = page.session

    page.open_browser_tab(f"{served.url}/#/nodes")

    page.sees("Name, label, region or state")
    assert page.run(TOKEN) == token
    assert page.run("Object.keys(localStorage)") == ["fleet.login"]
    assert token not in page.run("localStorage['fleet.login']")
    assert served.admin_key.strip() not in page.run("JSON.stringify([localStorage, sessionStorage])")
    assert page.send("Network.getCookies")["cookies"] == []

    page.activate("Sign out")

    assert page.run(TOKEN) is None
    page.session = first
    page.sees("Sign in to fleet")
    assert page.run(TOKEN) is None
    assert page.run("$('main').childElementCount") == 0


def test_waiting_tab_follows_a_sign_in(served: Served, admin: As, page: Page, new_name: Names) -> None:
    page.sees("Sign in to fleet")
    first = page.session
    page.open_browser_tab(served.url)

    namespace = sign_in_to_new_namespace(admin, page, new_name)

    page.session = first
    page.sees("Sign out")
    assert page.texts("#user") == [namespace]


def test_tab_that_missed_the_sign_out_forgets_its_token(served: Served, page: Page) -> None:
    page.sign_in("system", served.admin_key)
    first = page.session
    page.open_browser_tab(served.url)
    page.sees("Sign out")
    absent = page.session
    page.send("Page.navigate", url=f"{served.url}/manual/")
    page.sees("The fleet manual")
    page.session = first
    page.activate("Sign out")
    page.session = absent
    assert page.run(TOKEN)

    page.send("Page.navigate", url=served.url)

    page.sees("Sign in to fleet")
    assert page.run(TOKEN) is None


def test_login_ends_with_its_last_tab(served: Served, page: Page) -> None:
    page.sign_in("system", served.admin_key)
    page.send("Page.navigate", url="about:blank")

    page.open_browser_tab(served.url)

    page.sees("Sign in to fleet")


def test_sandboxed_frame_does_not_hear_the_token(served: Served, page: Page) -> None:
    page.sign_in("system", served.admin_key)
    frame_element = "Object.assign(document.createElement('iframe'), {src: '/screen/', onload: () => loaded()})"
    page.run(f"new Promise((loaded) => document.body.append({frame_element}))")
    frame = Frame(page, "/screen/")
    listen = "window.heard = []; window.ear = new BroadcastChannel('fleet.console'); "
    listen += "ear.onmessage = ({data}) => heard.push(data); ear.postMessage({asks: true})"

    frame.run(listen)
    page.run(listen)

    page.wait_for("heard.some((message) => message.session)")
    assert frame.run("heard") == []
    assert frame.run("try { localStorage.length } catch (error) { error.name }") == "SecurityError"


def test_menu_has_the_version_and_a_manual_that_fits_a_phone(served: Served, page: Page) -> None:
    page.sign_in("system", served.admin_key)
    page.activate("Menu")
    page.sees(fleet.__version__)
    page.tab_to("Manual", "a")

    page.send("Page.navigate", url=page.run("document.activeElement.href"))

    page.activate("Production checklist")
    page.wait_for("document.title.startsWith('Production checklist') && document.readyState === 'complete'")
    assert page.fits()

"""The manual as the API serves it."""

import re
from collections.abc import Iterator

import pytest
from hatchling.builders.wheel import WheelBuilder
from starlette.testclient import TestClient

from fleet.api import manual
from fleet.api.routers.page import ROOT as WEB_ROOT
from tests.support.api.api_client import admin_on_sqlite


@pytest.fixture(scope="module")
def client(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TestClient]:
    with admin_on_sqlite(tmp_path_factory.mktemp("api")) as admin:
        yield admin.client


def test_index_needs_no_login_and_may_run_no_script(client: TestClient) -> None:
    index = client.get("/manual/")

    assert index.headers["content-type"].startswith("text/html")
    assert '<a href="tutorials/trial.md">' in index.text
    assert "<table>" in index.text
    assert index.headers["content-security-policy"].startswith("default-src 'none';")
    assert "script-src" not in index.headers["content-security-policy"]


def test_wheel_holds_the_manual() -> None:
    builder = WheelBuilder(str(manual.IN_CHECKOUT.parent))

    packed = {file.distribution_path for file in builder.recurse_included_files()}

    assert {f"fleet/{manual.IN_WHEEL.name}/{name}" for name in manual.files()} <= packed


def test_pictures_are_served(client: TestClient) -> None:
    assert client.get("/manual/operator/console.png").content.startswith(b"\x89PNG")


@pytest.mark.parametrize("name", ["absent.md", "%2e%2e/README.md", f"{manual.IN_CHECKOUT}/README.md", "operator"])
def test_only_files_of_the_manual_are_served(client: TestClient, name: str) -> None:
    assert client.get(f"/manual/{name}").status_code == 404


def test_headings_get_anchors_and_links_to_absent_files_become_text() -> None:
    markdown = "# Run `sf-api` & wait\n\n[log](../../CHANGELOG.md), [index](../README.md#tutorials), [up](#run)"

    page = manual.render("operator/page.md", markdown)

    assert "<title>Run sf-api &amp; wait · fleet</title>" in page
    assert '<h1 id="run-sf-api--wait">' in page
    assert '<a>log</a>, <a href="../README.md#tutorials">index</a>, <a href="#run">up</a>' in page


def test_web_console_links_to_pages_that_exist() -> None:
    source = "".join(file.read_text() for file in WEB_ROOT.rglob("*.js"))
    linked = set(re.findall(r'manualLink\("[^"]+", "([^"]+)"\)', source))

    assert linked
    assert linked <= manual.files().keys()

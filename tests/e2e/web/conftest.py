"""The web console in Chromium, by keyboard at 390 px. tests/soak/test_web_page.py has the actions that need a node."""

from collections.abc import Iterator

import pytest

from tests.support.api.served import Served
from tests.support.programs.browser import Page, open_page


@pytest.fixture(scope="module")
def browser(served: Served, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Page]:
    with open_page(served.url, tmp_path_factory.mktemp("browser")) as page:
        yield page


@pytest.fixture
def page(browser: Page) -> Iterator[Page]:
    yield browser
    browser.run("$('#sign-out').click()")

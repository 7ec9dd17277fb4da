"""The web page in Chromium, against a running API."""

import json
import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.e2e.served import Served, served_on
from tests.servers import wait_until

CHROMIUM = shutil.which("chromium") or shutil.which("chromium-browser") or ""
SMALL = {"cpus": 1, "memory_mb": 64, "disk_gb": 1}

pytestmark = pytest.mark.skipif(not CHROMIUM, reason="chromium is not installed")


class Page:
    """One tab, driven through the DevTools protocol: JSON messages that end with a NUL byte."""

    def __init__(self, browser: Any) -> None:
        self.browser = browser
        self.session: dict[str, str] = {}
        target = self.send("Target.createTarget", url="about:blank")
        self.session = self.send("Target.attachToTarget", flatten=True, **target)

    def send(self, method: str, **params: Any) -> Any:
        self.browser.stdin.write(json.dumps({"id": 1, "method": method, "params": params, **self.session}) + "\0")
        self.browser.stdin.flush()
        while True:
            text = ""
            while (character := self.browser.stdout.read(1)) != "\0":
                assert character, "Chromium has exited"
                text += character
            message = json.loads(text)
            assert "error" not in message, message
            if "id" in message:  # Events have no id.
                return message["result"]

    def run(self, script: str) -> Any:
        """Evaluate JavaScript, in which `$` is `document.querySelector`."""
        reply = self.send("Runtime.evaluate", expression=script, returnByValue=True, includeCommandLineAPI=True)
        assert "exceptionDetails" not in reply, reply
        return reply["result"].get("value")

    def wait_for(self, condition: str) -> None:
        wait_until(lambda: self.run(f"Boolean({condition})"), seconds=60, what=condition)

    def click(self, selector: str) -> None:
        self.run(f"$('{selector}').scrollIntoView({{block: 'center'}})")
        box = self.run(f"$('{selector}').getBoundingClientRect().toJSON()")
        for kind in ("mousePressed", "mouseReleased"):
            self.send(
                "Input.dispatchMouseEvent", type=kind, x=box["x"] + 5, y=box["y"] + 5, button="left", clickCount=1
            )

    def edit(self, *commands: str) -> None:
        self.send("Input.dispatchKeyEvent", type="keyDown", commands=commands)


@pytest.fixture(params=["sqlite"])
def served(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Served]:
    with served_on(request, tmp_path, workers=1) as running:
        running.node("hv1")
        yield running


@pytest.fixture
def page(served: Served, tmp_path: Path) -> Iterator[Page]:
    """The page, signed in as the admin."""
    options = ["--headless", "--remote-debugging-pipe", "--window-size=1400,700", f"--user-data-dir={tmp_path}/profile"]
    # The browser can reach only the test's server.
    options += ["--disable-background-networking", "--disable-quic", "--no-proxy-server"]
    options += ["--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"]
    if os.getuid() == 0:  # Chromium has no sandbox for root.
        options.append("--no-sandbox")
    # Chromium reads commands from descriptor 3 and replies on 4.
    command = ["sh", "-c", 'exec "$@" 3<&0 4>&1 </dev/null >&2', "sh", CHROMIUM, "--disable-gpu", *options]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, encoding="utf-8") as browser:
        try:
            tab = Page(browser)
            tab.send("Page.navigate", url=served.url)
            tab.wait_for("document.activeElement?.id === 'key'")
            tab.send("Input.insertText", text=served.admin_key)
            tab.click("#login button")
            yield tab
        finally:
            browser.terminate()


def test_page_stays_usable_during_updates_and_outages(served: Served, page: Page) -> None:
    uuids = []

    def create(count: int) -> None:
        with served.admin() as admin:
            for _ in range(count):
                uuids.append(admin.post("/instances", SMALL | {"name": f"web-{len(uuids)}"}).json()["uuid"])
        page.wait_for(f"$('#tiles > :last-child .figure')?.textContent === '{len(uuids)}'")

    def assert_update_keeps(element: str) -> None:
        view = f"[scrollY, String(getSelection()), {element}.tagName, {element}.getBoundingClientRect().top]"
        before = page.run(view)
        create(2)
        assert before[0] > 0
        assert page.run(view) == before

    create(10)
    for selector, text in (("span.copy", "web-0"), ("small.copy", uuids[0])):
        page.click(f"#instances tr:last-child {selector}")
        assert_update_keeps("getSelection().anchorNode.parentElement")
        page.edit("copy")
        page.click("#filter")
        page.edit("paste")
        assert page.run("$('#filter').value") == text
        page.edit("selectAll", "delete")
        page.wait_for(f"$('#instances').rows.length === {len(uuids)}")

    page.click("#decisions li:last-child summary")
    page.wait_for("$('summary:focus + dl dd')")
    assert_update_keeps("document.activeElement")

    served.stop()
    page.wait_for("getComputedStyle($('#board')).opacity < 1 && $('#live-problem').textContent")
    assert page.run("$('#instances').rows.length") == len(uuids)
    served.start()
    page.wait_for("getComputedStyle($('#board')).opacity == 1 && !$('#live-problem').textContent")

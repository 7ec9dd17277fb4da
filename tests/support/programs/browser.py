"""Chromium for the tests of the web console. It is operated by keyboard only."""

import json
import os
import select
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from tests.provision import CHROMIUM, required
from tests.servers import wait_until

WAIT_SECONDS = 120
TAB_STOPS_MAX = 300
KEYS = {"Tab": (9, ""), "Enter": (13, "\r"), "Escape": (27, ""), " ": (32, " "), "/": (191, "/")}
TOP_LAYER = "($$('dialog[open]').at(-1) ?? document.body)"
FOCUSED_NAME = """(
    (document.activeElement.labels?.[0] ?? document.activeElement).innerText || document.activeElement.ariaLabel || ""
)"""


class Page:
    """The tab that `session` names, driven through the DevTools protocol: JSON messages that end with a NUL byte."""

    def __init__(self, browser: Any) -> None:
        self.browser, self.unread = browser, b""
        self.errors: list[Any] = []  # uncaught exceptions and violations of the CSP
        self.session: dict[str, str] = {}
        self.open_browser_tab("about:blank")

    def open_browser_tab(self, url: str) -> None:
        """Continue in a new tab. To return to another one, restore its `session`."""
        self.session = {}
        target = self.send("Target.createTarget", url="about:blank")
        self.session = self.send("Target.attachToTarget", flatten=True, **target)
        self.send("Emulation.setFocusEmulationEnabled", enabled=True)
        self.send("Runtime.enable")
        self.send("Log.enable")
        self.send("Page.navigate", url=url)

    def send(self, method: str, **params: Any) -> Any:
        command = json.dumps({"id": 1, "method": method, "params": params, **self.session})
        self.browser.stdin.write(command.encode() + b"\0")
        self.browser.stdin.flush()
        while "id" not in (message := self._receive()):  # Events have no id.
            event = message["params"]
            if "exceptionDetails" in event or event.get("entry", {}).get("source") == "security":
                self.errors.append(event)
        assert "error" not in message, message
        return message["result"]

    def _receive(self) -> Any:
        while b"\0" not in self.unread:
            assert select.select([self.browser.stdout], [], [], WAIT_SECONDS)[0], "Chromium does not answer"
            chunk = os.read(self.browser.stdout.fileno(), 2**20)
            assert chunk, "Chromium has exited"
            self.unread += chunk
        text, _, self.unread = self.unread.partition(b"\0")
        return json.loads(text)

    def run(self, script: str) -> Any:
        """Evaluate JavaScript, in which `$` finds one element and `$$` all."""
        options = {"returnByValue": True, "includeCommandLineAPI": True, "awaitPromise": True}
        reply = self.send("Runtime.evaluate", expression=script, **options)
        assert "exceptionDetails" not in reply, reply
        assert not self.errors, self.errors
        return reply["result"].get("value")

    def wait_for(self, condition: str) -> None:
        try:
            wait_until(lambda: self.run(f"Boolean({condition})"), seconds=WAIT_SECONDS, what=condition)
        except Exception as error:
            error.add_note(self.run(f"{TOP_LAYER}.innerText"))
            raise

    def sees(self, text: str) -> None:
        """Wait until the open dialog, or else the page, has loaded and shows `text`."""
        loaded = f"![...{TOP_LAYER}.querySelectorAll('[aria-busy]')].some((part) => part.checkVisibility())"
        self.wait_for(f"{TOP_LAYER}?.innerText.includes({json.dumps(text)}) && {loaded}")

    def texts(self, selector: str) -> list[str]:
        return list(self.run(f"$$({json.dumps(selector)}).map((element) => element.innerText)"))

    def watch_requests(self) -> None:
        self.run("performance.clearResourceTimings(); window.watchedSince = performance.now()")

    def requests(self, prefix: str) -> list[str]:
        """Return the paths with this prefix that were requested and answered since `watch_requests`."""
        entries = "performance.getEntriesByType('resource').filter((entry) => entry.startTime >= watchedSince)"
        paths = self.run(f"{entries}.map((entry) => new URL(entry.name).pathname)")
        return [path for path in paths if path.startswith(prefix)]

    def resize(self, width: int, height: int = 844) -> None:
        self.send("Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=1, mobile=False)

    def fits(self) -> bool:
        return bool(self.run("$$('html, dialog').every((box) => box.scrollWidth <= box.clientWidth)"))

    def visit(self, path: str) -> None:
        address = json.dumps(f"#/{path}")
        self.run(f"location.hash === {address} || new Promise((r) => {{onhashchange = r; location.hash = {address}}})")
        self.sees("")

    def press(self, key: str) -> None:
        code, text = KEYS[key]
        self.send("Input.dispatchKeyEvent", type="keyDown", key=key, windowsVirtualKeyCode=code, text=text)
        self.send("Input.dispatchKeyEvent", type="keyUp", key=key, windowsVirtualKeyCode=code)

    def tab_to(self, name: str, tags: str) -> None:
        """Press Tab until the focus is on a control whose text or label starts with `name`."""
        self.sees(name)
        for _ in range(TAB_STOPS_MAX):
            if self.run(f"document.activeElement.matches('{tags}') && {FOCUSED_NAME}.startsWith({json.dumps(name)})"):
                return
            self.press("Tab")
        raise AssertionError(f"the keyboard does not reach {name}")

    def activate(self, name: str) -> None:
        self.tab_to(name, "a, button, summary")
        assert self.fits()
        self.press("Enter")

    def open_tab(self, title: str) -> None:
        self.tab_to(title, ".tabs a")
        self.press("Enter")
        self.wait_for(f"$('.tabs [aria-current]').innerText === {json.dumps(title)}")
        self.sees("")

    def toggle(self, label: str) -> None:
        self.tab_to(label, "[type=checkbox]")
        self.press(" ")

    def fill(self, label: str, text: str) -> None:
        self.tab_to(label, "input, textarea")
        self.send("Input.dispatchKeyEvent", type="keyDown", commands=["selectAll", "delete"])
        self.send("Input.insertText", text=text)

    def choose(self, label: str, option: str) -> None:
        self.tab_to(label, "select")
        for character in option:
            self.send("Input.dispatchKeyEvent", type="char", text=character)

    def choose_file(self, label: str, file: Path) -> None:
        self.tab_to(label, "[type=file]")
        focused = self.send("Runtime.evaluate", expression="document.activeElement")["result"]
        self.send("DOM.setFileInputFiles", files=[str(file)], objectId=focused["objectId"])

    def sign_in(self, namespace: str, key: str) -> None:
        self.fill("Namespace", namespace)
        self.fill("Key", key)
        self.press("Enter")
        self.sees("Sign out")


class Frame:
    """A sandboxed frame, which is a process with a DevTools session of its own."""

    def __init__(self, page: Page, path: str) -> None:
        self._page = page
        targets = page.send("Target.getTargets")["targetInfos"]
        (frame,) = [target for target in targets if target["url"].endswith(path)]
        self._session = page.send("Target.attachToTarget", targetId=frame["targetId"], flatten=True)
        self.send("Runtime.enable")
        self.send("Log.enable")

    def send(self, method: str, **params: Any) -> Any:
        own = self._page.session
        self._page.session = self._session
        try:
            return self._page.send(method, **params)
        finally:
            self._page.session = own

    def run(self, script: str) -> Any:
        reply = self.send("Runtime.evaluate", expression=script, returnByValue=True, awaitPromise=True)
        assert "exceptionDetails" not in reply, reply
        return reply["result"].get("value")


@contextmanager
def open_page(url: str, folder: Path, width: int = 390) -> Iterator[Page]:
    options = ["--headless", "--disable-gpu", "--remote-debugging-pipe", f"--user-data-dir={folder}/profile"]
    options += ["--no-first-run", "--disable-dev-shm-usage"]
    # The first window, the address bar's pop-up and the spare renderer would take most of the start.
    unused = "WebUIOmniboxPopup,WebUIOmniboxAimPopup,PreloadTopChromeWebUI,SpareRendererForSitePerProcess"
    options += ["--no-startup-window", "--disable-extensions", f"--disable-features={unused}"]
    # The browser can reach only the test's server.
    options += ["--disable-background-networking", "--disable-component-update", "--disable-sync", "--disable-quic"]
    options += ["--no-proxy-server", f"--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE {urlsplit(url).hostname}"]
    if url.startswith("https:"):  # Chromium has no option for the file of a test's own CA.
        options.append("--ignore-certificate-errors")
    if os.geteuid() == 0:  # Chromium has no sandbox for root.
        options.append("--no-sandbox")
    # Chromium reads commands from descriptor 3 and replies on 4.
    command = ["sh", "-c", 'exec "$@" 3<&0 4>&1 </dev/null >&2', "sh", str(required(CHROMIUM).path), *options]
    with (
        (folder / "chromium.log").open("w") as log,
        subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log) as browser,
    ):
        try:
            page = Page(browser)
            page.resize(width)
            page.send("Page.setDownloadBehavior", behavior="allow", downloadPath=str(folder / "downloads"))
            page.send("Page.navigate", url=url)
            yield page
        finally:
            browser.terminate()

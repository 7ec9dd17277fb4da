"""The web console's terminal in Chromium. Its sandboxed frame is a process with a DevTools session of its own."""

import json
from typing import Any

from tests.servers import wait_until
from tests.support.programs.browser import WAIT_SECONDS, Page

CONTROL = 2  # a modifier of DevTools
ROWS = "[...document.querySelectorAll('.xterm-rows > div')]"


class WebTerminal:
    """Presses Connect, and waits for the connection."""

    def __init__(self, page: Page) -> None:
        self.page = page
        page.activate("Connect")
        page.sees("Connected.")
        targets = page.send("Target.getTargets")["targetInfos"]
        (frame,) = [target for target in targets if target["url"].endswith("/terminal/")]
        self.session = page.send("Target.attachToTarget", targetId=frame["targetId"], flatten=True)
        self._send("Runtime.enable")
        self._send("Log.enable")
        wait_until(self.has_focus, seconds=WAIT_SECONDS, what="the terminal has the focus")

    def _send(self, method: str, **params: Any) -> Any:
        own = self.page.session
        self.page.session = self.session
        try:
            return self.page.send(method, **params)
        finally:
            self.page.session = own

    def run(self, script: str) -> Any:
        reply = self._send("Runtime.evaluate", expression=script, returnByValue=True, awaitPromise=True)
        assert "exceptionDetails" not in reply, reply
        return reply["result"].get("value")

    def has_focus(self) -> bool:
        is_in_frame = self.page.run("document.activeElement.matches('iframe')")
        return bool(is_in_frame and self.run("document.activeElement.matches('textarea')"))

    def lines(self) -> list[str]:
        return [line.replace("\xa0", " ").rstrip() for line in self.run(f"{ROWS}.map((row) => row.textContent)")]

    def shows(self, text: str) -> None:
        try:
            wait_until(lambda: any(text in line for line in self.lines()), seconds=WAIT_SECONDS, what=text)
        except Exception as error:
            error.add_note(json.dumps(self.lines()))
            raise

    def type(self, text: str) -> None:
        for character in text:
            if character == "\r":
                self.page.press("Enter")
            else:
                self.page.send("Input.dispatchKeyEvent", type="keyDown", key=character, text=character)
                self.page.send("Input.dispatchKeyEvent", type="keyUp", key=character)

    def press_control(self, key: str) -> None:
        for kind in ("rawKeyDown", "keyUp"):
            code = ord(key.upper())
            self.page.send("Input.dispatchKeyEvent", type=kind, key=key, windowsVirtualKeyCode=code, modifiers=CONTROL)

    def click(self, name: str) -> None:
        """Tab goes to the guest, so the keyboard reaches the buttons only before it enters the terminal."""
        self.page.run(f"$$('.terminal button').find((button) => button.innerText.startsWith('{name}')).click()")

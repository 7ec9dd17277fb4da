"""The web console's terminal in Chromium."""

import json

from tests.servers import wait_until
from tests.support.programs.browser import WAIT_SECONDS, Frame, Page

CONTROL = 2  # a modifier of DevTools
ROWS = "[...document.querySelectorAll('.xterm-rows > div')]"


class WebTerminal:
    """Presses Connect, and waits for the connection."""

    def __init__(self, page: Page) -> None:
        self.page = page
        page.activate("Connect")
        page.sees("Connected.")
        self.run = Frame(page, "/terminal/").run
        wait_until(self.has_focus, seconds=WAIT_SECONDS, what="the terminal has the focus")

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

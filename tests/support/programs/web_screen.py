"""A guest's screen in the web console, in Chromium."""

import base64
import io
import json
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from PIL import Image

from tests.servers import wait_until
from tests.support.guests.screen_text import screen_text
from tests.support.programs.browser import WAIT_SECONDS, Frame, Page, open_page
from tests.support.programs.trial import Trial

LIVE = "The screen is live."
CANVAS = "document.querySelector('#screen canvas')"
READ_SECONDS = 0.25
CODES = {"\n": "Enter", " ": "Space", "-": "Minus", "/": "Slash"}


@contextmanager
def signed_in(trial: Trial, folder: Path, width: int) -> Iterator[Page]:
    with open_page(trial.url, folder, width) as page:
        page.sign_in("system", (trial.state / "admin.key").read_text())
        yield page


def _image_of(encoded: str) -> Image.Image:
    return Image.open(io.BytesIO(base64.b64decode(encoded))).convert("RGB")


class WebScreen:
    """Opens the screen on the instance's page, and waits until it is live."""

    def __init__(self, page: Page, instance: str, font: dict[bytes, str]) -> None:
        self.page = page
        self._font = font
        page.visit(f"instances/{instance}?tab=console")
        page.activate("Open screen")
        page.sees(LIVE)
        self.frame = Frame(page, "/screen/")
        self.await_focus()

    def await_focus(self) -> None:
        def has_focus() -> bool:
            is_in_frame = self.page.run("document.activeElement.matches('iframe')")
            return bool(is_in_frame and self.frame.run("document.activeElement.matches('canvas')"))

        wait_until(has_focus, seconds=WAIT_SECONDS, what="the screen has the focus")

    def picture(self) -> Image.Image | None:
        """What noVNC has drawn, in the guest's own resolution. None between two connections."""
        url = self.frame.run(f"{CANVAS}?.width ? {CANVAS}.toDataURL() : null")
        return url and _image_of(url.partition(",")[2])

    def text(self) -> str:
        picture = self.picture()
        return screen_text(picture, self._font) if picture else ""

    def shows(self, text: str) -> None:
        try:
            wait_until(lambda: text in self.text(), seconds=WAIT_SECONDS, what=text, poll_seconds=READ_SECONDS)
        except Exception as error:
            error.add_note(f"{self.page.texts('[aria-label=Screen]')}\n{self.text()}")
            raise

    def await_new_connection(self) -> None:
        """Each connection has a canvas of its own. Call `mark_connection` before the connection is lost."""
        is_new = f"Boolean({CANVAS}?.width && !{CANVAS}.isOld)"
        wait_until(lambda: self.frame.run(is_new), seconds=WAIT_SECONDS, what="a new connection")
        self.page.sees(LIVE)
        self.await_focus()

    def mark_connection(self) -> None:
        self.frame.run(f"{CANVAS}.isOld = true")

    def is_marked_connection(self) -> bool:
        return bool(self.frame.run(f"{CANVAS}?.isOld"))

    def press(self, character: str) -> None:
        """Takes lower-case letters, digits and `CODES`."""
        code = CODES.get(character) or (f"Digit{character}" if character.isdigit() else f"Key{character.upper()}")
        for kind in ("keyDown", "keyUp"):
            self.page.send(
                "Input.dispatchKeyEvent", type=kind, key="Enter" if code == "Enter" else character, code=code
            )

    def enter(self, prompt: str, command: str) -> None:
        """Type a command after the last line, and wait for each echo: a BIOS keeps only 15 keys."""
        for count in range(len(command) + 1):
            line = (prompt + command[:count]).rstrip()
            wait_until(lambda line=line: self.text().rstrip("_ ").endswith(line), seconds=WAIT_SECONDS, what=line)
            self.press(command[count : count + 1] or "\n")

    def open_grub_prompt(self) -> None:
        """The menu counts down from 30 s, and then shows an error. A space ends both.

        Earlier spaces could fill the BIOS's buffer, which would then drop the next key.
        """

        def menu_waits() -> bool:
            text = self.text()
            if "automatically" in text or "any key" in text:
                self.press(" ")
            return "for a command-line" in text and "automatically" not in text

        wait_until(menu_waits, seconds=WAIT_SECONDS, what="GRUB's menu", poll_seconds=READ_SECONDS)
        self.save_window("grub-menu")
        self.press("c")
        self.shows("grub>")

    def click(self, name: str) -> None:
        """Tab goes to the guest, so the keyboard reaches the buttons only after it has left the screen."""
        found = f"$$('.screen button').find((button) => button.innerText === {json.dumps(name)})"
        self.page.send("Runtime.evaluate", expression=f"{found}.click()", includeCommandLineAPI=True, userGesture=True)

    def canvas_box(self) -> tuple[float, float, float, float]:
        """Return the picture's left, top, width and height in the browser's window."""
        frame = self.page.run("$('.screen iframe').getBoundingClientRect().toJSON()")
        canvas = self.frame.run(f"{CANVAS}.getBoundingClientRect().toJSON()")
        return frame["x"] + canvas["x"], frame["y"] + canvas["y"], canvas["width"], canvas["height"]

    def save_window(self, name: str) -> None:
        """Keep a picture of the browser's window, if FLEET_TEST_PICTURES names a folder."""
        folder = os.environ.get("FLEET_TEST_PICTURES")
        if folder:
            _image_of(self.page.send("Page.captureScreenshot")["data"]).save(Path(folder, f"{name}.png"))

"""Enter in a dialog whose preview is still due."""

import pytest

from tests.support.programs.browser import Page

pytestmark = pytest.mark.system


@pytest.fixture
def dialog(page: Page) -> Page:
    """Its preview ends with `answer()`, and warns of the text `risky`. `sent` lists what it has submitted."""
    page.sees("Sign in")
    page.run("""Promise.all([import("/ui/dialog.js"), import("/ui/widgets.js")]).then(([dialogs, widgets]) => {
        window.sent = [];
        const answered = new Promise((resolve) => (window.answer = resolve));
        dialogs.openAction({
            confirm: "Go",
            fields: [{ name: "text", label: "Text" }],
            preview: ({ text }) => answered.then(() => widgets.notice(text === "risky" ? "warn" : "good", "Seen.")),
            run: ({ text }) => sent.push(text),
        });
    })""")
    return page


def submitted(page: Page) -> list[str]:
    return list(page.run("answer(); new Promise((resolve) => setTimeout(() => resolve(sent)))"))


def test_enter_right_after_typing_submits_once(dialog: Page) -> None:
    dialog.send("Input.insertText", text="shop")
    dialog.press("Enter")
    dialog.press("Enter")

    assert submitted(dialog) == ["shop"]


def test_new_warning_needs_another_enter(dialog: Page) -> None:
    dialog.send("Input.insertText", text="risky")
    dialog.press("Enter")

    assert submitted(dialog) == []
    dialog.sees("confirm again")
    dialog.press("Enter")
    assert submitted(dialog) == ["risky"]


def test_repeat_of_the_enter_that_opened_it_submits_nothing(dialog: Page) -> None:
    dialog.press("Enter")

    assert submitted(dialog) == []


def test_escape_takes_the_enter_back(dialog: Page) -> None:
    dialog.send("Input.insertText", text="shop")
    dialog.press("Enter")
    dialog.press("Escape")

    assert submitted(dialog) == []

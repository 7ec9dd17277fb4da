"""The web console's tables of sentences. tests/e2e/web/test_sentences.py runs them."""

import re
from collections import Counter

from fleet.api.routers.page import ROOT
from tests.support.api.event_page import KNOWN

TABLE = re.compile(r"^export const [A-Z]+ = \{$(.*?)^\};", re.MULTILINE | re.DOTALL)
KEY = re.compile(r'^  ("[^"]+"|\w+):', re.MULTILINE)


def messages_with_a_sentence() -> list[str]:
    tables = [table for file in (ROOT / "sentences").glob("*.js") for table in TABLE.findall(file.read_text())]
    return [key.strip('"') for table in tables for key in KEY.findall(table)]


def test_every_documented_event_has_a_sentence() -> None:
    missing = {message.text for message in KNOWN} - set(messages_with_a_sentence())

    assert not missing, "add them to a table in src/fleet/web/sentences"


def test_no_event_has_two_sentences() -> None:
    assert [message for message, count in Counter(messages_with_a_sentence()).items() if count > 1] == []

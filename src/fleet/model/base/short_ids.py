"""Short ids: the first eight or more characters of an id stand for it, if they are unique and are no name."""

import re
from typing import Final

CHARACTERS_MIN: Final = 8
_SHORT_ID: Final = re.compile(r"[0-9a-f]{8}[0-9a-f-]{0,27}", re.IGNORECASE | re.ASCII)


def is_short_id(text: str) -> bool:
    return _SHORT_ID.fullmatch(text) is not None


def abbreviates(text: str, whole_id: str) -> bool:
    return is_short_id(text) and whole_id.startswith(text.lower())


def shortened(whole_id: str) -> str:
    return whole_id[:CHARACTERS_MIN]

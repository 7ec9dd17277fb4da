"""The key that ends an attached console. Many keyboard layouts need AltGr for `]`, and cannot add Ctrl to that."""

import re
from typing import Final, NamedTuple

from fleet.cli.outcome import Misused

_SYNTAX: Final = re.compile(r"(?:\^|(?:ctrl|control|strg|c)[-+ ])([a-z@\[\\\]^_])", re.IGNORECASE | re.ASCII)
_SAME_AS: Final = {"H": "Backspace", "I": "Tab", "J": "Enter", "M": "Enter", "[": "Esc and the arrow keys"}
_HINT: Final = "write ctrl- and a letter, as in --escape ctrl-x"


class EscapeKey(NamedTuple):
    name: str
    byte: bytes


DEFAULT_ESCAPE: Final = EscapeKey("Ctrl-]", b"\x1d")


def parse_escape_key(text: str) -> EscapeKey:
    found = _SYNTAX.fullmatch(text.strip())
    if found is None:
        raise Misused(f"--escape {text!r} is not a control key", _HINT)
    character = found[1].upper()
    if character in _SAME_AS:
        raise Misused(f"--escape {text!r}: a terminal sends the same for {_SAME_AS[character]}", _HINT)
    return EscapeKey(f"Ctrl-{character}", bytes([ord(character) - ord("@")]))

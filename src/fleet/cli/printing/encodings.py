"""Output in a locale without UTF-8. A character that the locale lacks is replaced, and never ends the command."""

import codecs
import io
import json
from typing import Final, TextIO

HANDLER: Final = "fleet.substitute"
SUBSTITUTES: Final = {"…": "...", "∞": "inf", "±": "+/-", "█": "#", "░": ".", "━": "-", "─": "-", "│": "|"}


def is_unicode(stream: TextIO) -> bool:
    return codecs.lookup(getattr(stream, "encoding", None) or "utf-8").name.startswith("utf")


def make_lenient(stream: TextIO) -> None:
    if isinstance(stream, io.TextIOWrapper) and not is_unicode(stream):
        codecs.register_error(HANDLER, _substitute)
        stream.reconfigure(errors=HANDLER)


def _substitute(error: UnicodeError) -> tuple[str, int]:
    """Users' characters are escaped as in JSON, like control characters, so that nothing is lost."""
    if not isinstance(error, UnicodeEncodeError):
        raise error
    lacking = error.object[error.start : error.end]
    return "".join(SUBSTITUTES.get(character) or json.dumps(character)[1:-1] for character in lacking), error.end

"""Finding a file whose name another system has spelled differently."""

import unicodedata


def folded(name: str) -> str:
    """Windows and macOS ignore letter case, and macOS stores an accent apart from its letter."""
    return unicodedata.normalize("NFC", name).casefold()

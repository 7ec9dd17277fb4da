"""CPU architectures and their spellings."""

from fleet.model.input_errors import shown
from fleet.model.spelling import suggestion

AMD64 = "amd64"
ARM64 = "arm64"
_SPELLINGS = {AMD64: AMD64, "x86_64": AMD64, ARM64: ARM64, "aarch64": ARM64}


def parse_arch(text: str) -> str:
    word = text.strip().lower()
    if word and word not in _SPELLINGS:
        hint = suggestion(word, _SPELLINGS)
        raise ValueError(f"{shown(text)} is not known; must be one of amd64, arm64 (or x86_64, aarch64){hint}")
    return _SPELLINGS.get(word, "")


def effective_arch(declared: str) -> str:
    """Return a node's architecture. A node that declares none counts as amd64."""
    word = declared.strip().lower()
    return _SPELLINGS.get(word, word) or AMD64

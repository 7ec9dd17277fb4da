"""CPU architectures and their spellings."""

import re

from fleet.model.input_errors import shown

AMD64 = "amd64"
ARM64 = "arm64"
_SPELLINGS = {AMD64: AMD64, "x86_64": AMD64, ARM64: ARM64, "aarch64": ARM64}


def parse_arch(text: str) -> str:
    word = text.strip().lower()
    if word and word not in _SPELLINGS:
        raise ValueError(f"{shown(text)} is not known; must be one of amd64, arm64 (or x86_64, aarch64)")
    return _SPELLINGS.get(word, "")


def effective_arch(declared: str) -> str:
    """Return a node's architecture. A node that declares none counts as amd64."""
    word = declared.strip().lower()
    return _SPELLINGS.get(word, word) or AMD64


def arch_within(text: str) -> str:
    """Return the architecture that a file name mentions, or an empty string."""
    found = re.search(r"(?<![a-z0-9])(amd64|x86[_-]64|arm64|aarch64)(?![a-z0-9])", text.lower())
    return _SPELLINGS[found[1].replace("-", "_")] if found else ""

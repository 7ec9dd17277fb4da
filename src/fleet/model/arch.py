"""CPU architectures and their spellings."""

import re

from fleet.model.input_errors import shown
from fleet.model.spelling import suggestion

AMD64 = "amd64"
ARM64 = "arm64"
_SPELLINGS = {AMD64: AMD64, "x86_64": AMD64, ARM64: ARM64, "aarch64": ARM64}
_UNSUPPORTED = re.compile(
    r"(?<![a-z0-9])(ppc(64(el|le)?)?|powerpc(64(le)?)?|s390x?|riscv(32|64)|arm(hf|hfp|el|v[5-7]h?l?)|mips(64)?(el)?"
    r"|loong(arch)?64|sparc64)(?![a-z0-9])"
)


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


def unsupported_arch_within(text: str) -> str:
    """Return an architecture that a file name mentions and that no node can run, or an empty string."""
    found = _UNSUPPORTED.search(text.lower())
    return found[1] if found else ""


def arch_within(text: str) -> str:
    """Return the architecture that a file name mentions, or an empty string."""
    found = re.search(r"(?<![a-z0-9])(amd64|x86[_-]64|arm64|aarch64)(?![a-z0-9])", text.lower())
    return _SPELLINGS[found[1].replace("-", "_")] if found else ""

"""The architecture that a file name mentions. The client and the server both read names, and must agree."""

import re
from typing import Final

_SUPPORTED: Final = re.compile(r"(?<![a-z0-9])(?:(?P<amd64>amd64|x86[_-]64)|(?P<arm64>arm64|aarch64))(?![a-z0-9])")
_UNSUPPORTED: Final = re.compile(
    r"(?<![a-z0-9])(ppc(64(el|le)?)?|powerpc(64(le)?)?|s390x?|riscv(32|64)|arm(hf|hfp|el|v[5-7]h?l?)|mips(64)?(el)?"
    r"|loong(arch)?64|sparc64)(?![a-z0-9])"
)


def arch_within(text: str) -> str:
    """Return the architecture that a file name mentions, or an empty string."""
    found = _SUPPORTED.search(text.lower())
    return str(found.lastgroup) if found else ""


def unsupported_arch_within(text: str) -> str:
    """Return an architecture that a file name mentions and that no node can run, or an empty string."""
    found = _UNSUPPORTED.search(text.lower())
    return found[1] if found else ""

"""A release is a version with its ledger format. Daemons of different releases never work together."""

import re
from typing import Final

from fleet import __version__

LEDGER_FORMAT: Final = "r0054"  # the newest file in `ledger/migrations/versions`
RELEASE: Final = f"{__version__}+{LEDGER_FORMAT}"
RELEASE_HEADER: Final = "Fleet-Release"


def is_older(release: str, other: str) -> bool:
    """Compare the versions, and then the ledger formats."""
    return _numbers(release) < _numbers(other)


def _numbers(release: str) -> list[int]:
    return [int(digits) for digits in re.findall(r"[0-9]+", release)]

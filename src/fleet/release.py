"""A release is a version with its ledger format. Daemons of different releases never work together."""

from typing import Final

from fleet import __version__

LEDGER_FORMAT: Final = "r0040"  # the newest file in `ledger/migrations/versions`
RELEASE: Final = f"{__version__}+{LEDGER_FORMAT}"

"""The results of `fleet node check`."""

from enum import StrEnum
from typing import Final, NamedTuple

OFFER: Final = "offer"  # the check whose finding is lines of YAML for the inventory


class Verdict(StrEnum):
    OK = "ok"
    WARNING = "warning"  # guests run, but with a limit or a risk
    FAILED = "failed"
    SKIPPED = "skipped"


class Finding(NamedTuple):
    check: str
    verdict: Verdict
    found: str
    remedy: str | None = None

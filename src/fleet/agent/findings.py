"""The results of `fleet node check`."""

from enum import StrEnum
from typing import NamedTuple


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

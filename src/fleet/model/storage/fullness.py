"""When a pool, a store or a disk is too full. Each level ends later than it begins, so that no condition flaps."""

from typing import Final

from fleet.model.conditions.condition import Severity

FILLING_PERCENT: Final = 15  # this and the next are parts that are free
FILLING_ENDS_PERCENT: Final = 20
FULL_PERCENT: Final = 2
FULL_ENDS_PERCENT: Final = 4


def free_percent(free: int, total: int) -> int:
    return 100 * free // total


def severity_of(percent_free: int, earlier: Severity | None) -> Severity | None:
    """None: there is enough room. `earlier` is the severity of the open condition."""
    if percent_free < (FULL_ENDS_PERCENT if earlier is Severity.CRITICAL else FULL_PERCENT):
        return Severity.CRITICAL
    if percent_free < (FILLING_ENDS_PERCENT if earlier else FILLING_PERCENT):
        return Severity.WARNING
    return None


def in_words(severity: Severity) -> str:
    """The words hold until the level ends."""
    if severity is Severity.CRITICAL:
        return f"is full, or has less than {FULL_ENDS_PERCENT}% free"
    return f"is filling up: less than {FILLING_ENDS_PERCENT}% is free"

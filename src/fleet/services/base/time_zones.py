"""The names of time zones that a request may give."""

from functools import cache
from zoneinfo import available_timezones

from fleet.model.input_errors import invalid, shown
from fleet.model.spelling import suggestion
from fleet.model.virtual_hardware import UTC_CLOCK


def checked_zone(name: str) -> str:
    if name not in _zones():
        hint = suggestion(name, _zones(), 0.8) or "; write for example Europe/Berlin or UTC"
        raise ValueError(f"{shown(name)} is not a known time zone{hint}")
    return name


def require_known_clock(clock: str) -> None:
    """A node would take a zone that it does not know for UTC, without a word."""
    if clock == UTC_CLOCK:
        return
    try:
        checked_zone(clock)
    except ValueError as error:
        raise invalid("virtual_hardware.clock", str(error)) from None


@cache
def _zones() -> frozenset[str]:
    return frozenset(available_timezones() - {"localtime"})  # the host's own zone can differ between control hosts

"""The names of time zones that a request may give."""

from functools import cache
from zoneinfo import available_timezones

from fleet.model.input_errors import shown
from fleet.model.spelling import suggestion


def checked_zone(name: str) -> str:
    if name not in _zones():
        hint = suggestion(name, _zones(), 0.8) or "; write for example Europe/Berlin or UTC"
        raise ValueError(f"{shown(name)} is not a known time zone{hint}")
    return name


@cache
def _zones() -> frozenset[str]:
    return frozenset(available_timezones() - {"localtime"})  # the host's own zone can differ between control hosts

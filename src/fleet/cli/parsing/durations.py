"""Durations such as `30d`, `1d12h` or `90 min`. The default unit is seconds."""

import re
from collections.abc import Callable
from typing import Any, Final

import typer

from fleet.cli.parsing.sizes import INTEGER, InvalidValue
from fleet.model.base.timestamps import period_of
from fleet.model.conditions.condition import MUTE_SECONDS_MAX

AGE_SECONDS_MAX: Final = 100 * 366 * 86_400
_UNITS: Final = {"weeks?|w": 604_800, "days?|d": 86_400, "hours?|h": 3600, "minutes?|min|m": 60, "seconds?|sec|s": 1}
# Each unit at most once, largest first: `1h1h` and `1s2d` are probably typing errors.
_DURATION: Final = "".join(rf"(?:(\d{{1,15}})\s*(?:{unit})\s*)?" for unit in _UNITS)


def seconds_of(text: str) -> int:
    if INTEGER.fullmatch(text):
        return int(text)
    match = re.fullmatch(_DURATION, text.strip(), re.ASCII | re.IGNORECASE)
    if match is None or not match[0]:
        raise InvalidValue(f"{text!r} is not a duration; write for example 30d, 12h, 1d12h, 90min, or seconds alone")
    return sum(int(count) * seconds for count, seconds in zip(match.groups("0"), _UNITS.values(), strict=True))


def age(text: str) -> int:
    seconds = seconds_of(text)
    if not 0 <= seconds <= AGE_SECONDS_MAX:
        raise InvalidValue(f"{text}: an age must be between 0 and 100 years")
    return seconds


def age_or_date(text: str) -> int | str:
    """Return an age in seconds, or a valid date as it is written."""
    if not re.match(r"\s*\d+[-./]\d+[-./]", text):
        return age(text)
    try:
        period_of(text)
    except ValueError as error:
        raise InvalidValue(str(error)) from None
    return text.strip()


def wait_time(text: str) -> int:
    seconds = seconds_of(text)
    if not 1 <= seconds <= 86_400:
        raise InvalidValue(f"{text} must be between 1s and 1d")
    return seconds


def mute_time(text: str) -> int:
    seconds = seconds_of(text)
    if not 1 <= seconds <= MUTE_SECONDS_MAX:
        raise InvalidValue(f"{text} must be between 1s and {MUTE_SECONDS_MAX // 86_400}d")
    return seconds


def duration_option(description: str, parser: Callable[[str], object] = seconds_of) -> Any:
    return typer.Option(parser=parser, metavar="DURATION", help=description)

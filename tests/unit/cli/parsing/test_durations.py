"""Parsing of durations."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest
import typer

from fleet.api.routers.events import SECONDS_MAX
from fleet.cli.parsing.durations import AGE_SECONDS_MAX, age, seconds_of
from tools.reference.cli import command_tree

WRITTEN = {
    "30d": 2_592_000,
    "12h": 43_200,
    "1d12h": 129_600,
    "2w 3 days": 1_468_800,
    "90 min": 5400,
    "90m": 5400,
    "1H30M": 5400,
    "45 seconds": 45,
    "0s": 0,
    "3600": 3600,
    " 3600 ": 3600,
    # The service validates these.
    "0": 0,
    "-5": -5,
    "9" * 30: int("9" * 30),
}
INVALID = ("", " ", "soon", "1y", "1.5h", "h", "1h1h", "1s2d", "1d 3", "1d-3h", "-1d", "1e3", "٣d", "9" * 200)


@pytest.mark.parametrize(("text", "seconds"), WRITTEN.items())
def test_duration_is_read_with_its_units(text: str, seconds: int) -> None:
    assert seconds_of(text) == seconds


@pytest.mark.parametrize("text", INVALID)
def test_invalid_duration_error_shows_accepted_forms(text: str) -> None:
    with pytest.raises(ValueError, match="is not a duration; write for example 30d"):
        seconds_of(text)


def every_option(group: Any, words: str = "fleet") -> Iterator[tuple[str, Any]]:
    for name, command in group.commands.items():
        if hasattr(command, "commands"):
            yield from every_option(command, f"{words} {name}")
        else:
            yield from ((f"{words} {name} {one.name}", one) for one in command.params)


def test_all_duration_flags_share_one_syntax() -> None:
    lengths = {"expires_in", "grace", "since", "until", "sleep_after", "wait_for_capacity"}
    found = {words: option for words, option in every_option(command_tree()) if option.name in lengths}

    assert {words.rpartition(" ")[2] for words in found} == lengths
    for words, option in found.items():
        read = option.type_descriptor.parameter_info.parser
        assert option.metavar in {"DURATION", "AGE|DATE"}, words
        assert (read("1d12h"), read("60")) == (129_600, 60), words
        with pytest.raises(typer.BadParameter, match="'soon' is not a duration; write for example 30d"):
            read("soon")


def test_age_is_between_zero_and_service_maximum() -> None:
    assert age("1h") == 3600
    assert age(str(AGE_SECONDS_MAX)) == AGE_SECONDS_MAX == SECONDS_MAX
    with pytest.raises(typer.BadParameter, match="-5: an age must be between 0 and 100 years"):
        age("-5")
    with pytest.raises(typer.BadParameter, match="99999w: an age must be between 0 and 100 years"):
        age("99999w")

"""The names of time zones in a request."""

import pytest

from fleet.services.base.time_zones import checked_zone


@pytest.mark.parametrize("name", ["", "Mars/Olympus", "Europe", "localtime"])
def test_unknown_zone_is_refused(name: str) -> None:
    with pytest.raises(ValueError, match="not a known time zone"):
        checked_zone(name)


def test_misspelt_zone_gets_a_suggestion() -> None:
    with pytest.raises(ValueError, match="Europe/Berlin"):
        checked_zone("Europe/Berln")

"""Times of the database as text."""

from fleet.model.base.timestamps import iso


def test_database_microseconds_are_formatted_as_utc() -> None:
    assert iso(1_764_417_600_000_001) == "2025-11-29T12:00:00.000001Z"
    assert iso(None) is None

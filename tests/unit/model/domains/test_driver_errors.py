"""A worker sends the text of a driver's error to the API."""

from pydantic_core import to_json

from fleet.api.routing import parse
from fleet.model.domains.driver_errors import refused


def test_api_accepts_an_error_that_quotes_binary_data() -> None:
    assert parse(to_json(refused("café \0 \udcff").detail)) == "café ? ?"

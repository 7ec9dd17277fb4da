"""What a node reports is cleaned before tenants can read it."""

from pydantic import TypeAdapter

from fleet.services.operations.engine.held_operation import Details, Text


def test_query_of_url_is_removed() -> None:
    reported = "image a cannot be fetched from https://images.example/a?signature=SECRET: timed out"
    kept = "image a cannot be fetched from https://images.example/a: timed out"

    assert TypeAdapter(Text).validate_python(reported) == kept
    assert TypeAdapter(Details).validate_python({"error": reported}) == {"error": kept}

"""What generated clients need of the OpenAPI document."""

import asyncio
import json
from pathlib import Path

import jsonschema
import pytest

from fleet.api.app import application
from fleet.model.errors import InvalidRequest
from fleet.model.request import parse_placement_request
from tests.support.api.api_client import admin_on_sqlite

DOCUMENT = application("any").openapi()
SCHEMAS = DOCUMENT["components"]["schemas"]
PINNED_IDS = Path(__file__).parents[2] / "compat/operation_ids.txt"
RULE = {"resource": "virtual_machine", "operator": "has_not", "tags": {"role": "db"}, "within": "rack"}


def fields(*endings: str) -> dict[str, str]:
    """Return the schema of each field whose name is or ends in one of these words, as text."""
    return {
        f"{model}.{name}": json.dumps(field)
        for model, schema in SCHEMAS.items()
        for name, field in schema.get("properties", {}).items()
        if name.rpartition("_")[2] in endings
    }


def test_operation_ids_are_the_pinned_ones() -> None:
    found = [
        f"{operation['operationId']} {method.upper()} {path}"
        for path, methods in DOCUMENT["paths"].items()
        for method, operation in methods.items()
    ]

    assert sorted(found) == PINNED_IDS.read_text().splitlines(), "add a line for a new route; never change one"


def test_times_have_a_format() -> None:
    times = fields("at", "until")

    assert "InstanceAnswer.created_at" in times
    assert [name for name, schema in times.items() if '"format": "date-time"' not in schema] == []


def test_states_are_enums() -> None:
    states = fields("state", "scheduling")
    del states["SignInFinishBody.state"]  # that of OAuth is a random text

    assert "InstanceAnswer.state" in states
    assert [
        name
        for name, schema in states.items()
        if '"type": "string"' in schema and '"enum"' not in schema and '"const"' not in schema
    ] == []
    assert {"running", "sleeping", "paused"} <= set(SCHEMAS["InstanceState"]["enum"])


@pytest.mark.parametrize(
    ("given", "is_valid"),
    [
        ({"placement_rules": [RULE, {"any_of": [RULE, {"all_of": [RULE | {"within": None}]}]}]}, True),
        ({"placement_rules": None, "affinity": None}, True),
        ({"placement_rules": [RULE | {"operator": "is"}]}, False),
        ({"placement_rules": [RULE | {"tags": {}}]}, False),
        ({"placement_rules": [RULE | {"weight": 1}]}, False),
        ({"placement_rules": [{"any_of": []}]}, False),
        ({"placement_rules": [{"any_of": [RULE], "all_of": [RULE]}]}, False),
        ({"affinity": {"require_with_tag": ["role=web"], "prefer_without_tag": ["noisy"]}}, True),
        ({"affinity": {"db": 100, "noisy": -1}}, True),
        ({"affinity": {"require_with_tag": "role=web"}}, False),
        ({"affinity": {"require_tag": ["role=web"]}}, False),
    ],
)
def test_schema_agrees_with_the_parsers_of_rules_and_affinity(given: dict, is_valid: bool) -> None:
    body = {"cpus": 1, "memory_mb": 1, **given}
    schema = jsonschema.Draft202012Validator({**SCHEMAS["InstanceRequest"], "components": DOCUMENT["components"]})

    assert schema.is_valid(body) is is_valid
    if is_valid:
        parse_placement_request(body)
    else:
        with pytest.raises(InvalidRequest):
            parse_placement_request(body)


def test_document_is_not_built_on_the_event_loop(tmp_path, monkeypatch):
    def document(_app):
        with pytest.raises(RuntimeError, match="no running event loop"):
            asyncio.get_running_loop()
        return {"paths": {}}

    monkeypatch.setattr("fleet.api.app._Application.openapi", document)

    with admin_on_sqlite(tmp_path) as admin:
        assert admin.get("/openapi.json").json() == {"paths": {}}

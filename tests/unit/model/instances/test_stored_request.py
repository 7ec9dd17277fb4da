"""The type of a stored request agrees with the model, and changes nothing at run time."""

import json

from pydantic import TypeAdapter

from fleet.model.domains.domain import DomainRecord
from fleet.model.instances.stored_request import StoredRequest
from fleet.model.request import InstanceRequest


def json_type(schema: dict, definitions: dict) -> str:
    """Null is always a default, and so is never stored."""
    if "$ref" in schema:
        return json_type(definitions[schema["$ref"].rpartition("/")[2]], definitions)
    return json_type(schema["anyOf"][0], definitions) if "anyOf" in schema else schema["type"]


def test_it_has_each_stored_field_with_its_json_type():
    schema = InstanceRequest.model_json_schema()
    names = [name for name, field in InstanceRequest.model_fields.items() if not field.exclude]
    stored = {name: json_type(schema["properties"][name], schema["$defs"]) for name in names}

    declared = {name: TypeAdapter(kind).json_schema()["type"] for name, kind in StoredRequest.__annotations__.items()}

    assert declared == stored


def test_node_call_keeps_the_order_and_the_fields_of_a_newer_release():
    request = {"region": "north", "colour": "red", "gpus": "2"}
    adapter = TypeAdapter(DomainRecord)

    record = adapter.validate_json(json.dumps({"name": "web", "revision": 1, "request": request}))

    assert list(json.loads(adapter.dump_json(record))["request"].items()) == list(request.items())

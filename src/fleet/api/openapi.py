"""Completes the OpenAPI document that FastAPI derives from the routes."""

from collections.abc import Iterator, Sequence
from typing import Any

from fastapi.routing import APIRoute
from starlette.routing import BaseRoute

from fleet.api.access import access_to
from fleet.api.problems import Problem

Schema = dict[str, Any]


def complete(document: Schema, routes: Sequence[BaseRoute]) -> None:
    _describe_problems(document)
    access = {route.operation_id: access_to(route.endpoint) for route in routes if isinstance(route, APIRoute)}
    for operation in _operations(document):
        permission, preview = access[operation["operationId"]]
        operation["x-permission"] = permission
        if preview is not None:
            operation["x-dry-run-permission"] = preview
        for parameter in operation.get("parameters", ()):
            _title_alternatives(parameter["schema"])
    for schema in document["components"]["schemas"].values():
        for field in schema.get("properties", {}).values():
            _title_alternatives(field)


def _operations(document: Schema) -> Iterator[Schema]:
    for methods in document["paths"].values():
        yield from methods.values()


def _describe_problems(document: Schema) -> None:
    """Replace FastAPI's validation errors with problem documents."""
    schemas = document["components"]["schemas"]
    del schemas["HTTPValidationError"]
    del schemas["ValidationError"]
    schemas["Problem"] = Problem.model_json_schema(ref_template="#/components/schemas/{model}")
    schemas.update(schemas["Problem"].pop("$defs"))
    for operation in _operations(document):
        if "application/json" in operation["responses"].get("422", {}).get("content", {}):
            del operation["responses"]["422"]


def _title_alternatives(field: Schema) -> None:
    """Generators make a class of each object or enum in a union. Without a title, they number it: `TagsType0`."""
    for alternative in field.get("anyOf", ()):
        if alternative.get("type") == "object" or "enum" in alternative:
            alternative.setdefault("title", field["title"])

"""All names that users and programs rely on, from the code itself."""

from __future__ import annotations

import importlib
import json
import re
import tomllib
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from fleet.api.app import application
from fleet.api.problems import CODES
from fleet.config.keys import KEYS
from fleet.placement.stage import Filter, all_stages, own_strategies
from fleet.services.monitoring.metric_catalogue import GAUGES
from tests.support.api.event_page import FIGURES, KNOWN
from tools.reference.cli import command_tree
from tools.reference.metrics import PROCESS_METRICS, metric_names

REQUIRED = "required"
SCHEMA = re.compile(r"#/components/schemas/(\w+)")


def surface() -> dict[str, list[str]]:
    """Return the names by kind. `required` must not grow: old clients do not send new fields."""
    routes, commands, daemons = set(_routes()), set(_commands(command_tree(), "fleet")), set(_daemons())
    stages = all_stages()
    found = {
        "routes": {line for line, _ in routes},
        "commands": {line for line, _ in commands} | daemons,
        REQUIRED: {line for line, required in routes | commands if required},
        "configuration keys": set(KEYS),
        "strategies": set(own_strategies()),
        "stages": {one.name for one in stages},
        "reasons": {f"{one.name} {reason.code}" for one in stages for reason in one.stage.reasons},
        "problems": {f"{code} {status}" for code, (status, _) in CODES.items()}
        | {one.stage.refusal for one in stages if isinstance(one.stage, Filter)},
        "metrics": metric_names()
        | {f"{one.name} {label}" for one in GAUGES for label in one.labels}
        | {f"{metric.name} {label}" for metric, labels in PROCESS_METRICS for label in labels},
        "events": {f"{one.text}: {key}" for one in KNOWN for key in ("", *one.keys)}
        | {f"{one.of}: {key}" for one in FIGURES for keys in one.keys for key in keys},
    }
    return {kind: sorted(names) for kind, names in found.items()}


def _routes() -> Iterator[tuple[str, bool]]:
    document = application("any").openapi()
    schemas = document["components"]["schemas"]
    sent: set[str] = set()
    todo = [operation.get("requestBody") for methods in document["paths"].values() for operation in methods.values()]
    while todo:
        new = set(SCHEMA.findall(json.dumps(todo.pop()))) - sent
        sent |= new
        todo += [schemas[name] for name in new]
    for name, schema in schemas.items():
        yield name, False
        yield from ((line, required and name in sent) for line, required in _fields(schema, name))
    for path, methods in document["paths"].items():
        for method, operation in methods.items():
            route = f"{method.upper()} {path}"
            yield route, False
            for given in operation.get("parameters", ()):
                yield f"{route} {given['name']}", given.get("required", False)
            bodies = {"takes": operation.get("requestBody", {}), **operation["responses"]}
            for use, body in bodies.items():
                for kind, content in body.get("content", {}).items():
                    yield from _fields(content.get("schema", {}), f"{route} {use} {kind}")


def _fields(schema: Mapping[str, Any], at: str) -> Iterator[tuple[str, bool]]:
    """Yield a schema's fields, referenced schemas and enum values."""
    if "$ref" in schema:
        yield f"{at} {schema['$ref'].rpartition('/')[2]}", False
    yield from ((f"{at} {value}", False) for value in schema.get("enum", ()))
    items = [schema["items"]] if "items" in schema else []
    for inner in (*schema.get("anyOf", ()), *schema.get("oneOf", ()), *items):
        yield from _fields(inner, at)
    for name, field in schema.get("properties", {}).items():
        yield f"{at} {name}", name in schema.get("required", ())
        yield from _fields(field, f"{at} {name}")


def _commands(command: Any, words: str) -> Iterator[tuple[str, bool]]:
    yield words, False
    arguments = [one for one in command.params if one.param_type_name == "argument"]
    for one in command.params:
        names = [f"#{arguments.index(one) + 1}"] if one in arguments else [*one.opts, *one.secondary_opts]
        yield from ((f"{words} {name}", one.required) for name in names)
    for name, inner in getattr(command, "commands", {}).items():
        yield from _commands(inner, f"{words} {name}")


def _daemons() -> Iterator[str]:
    project = tomllib.loads((Path(__file__).parents[2] / "pyproject.toml").read_text())["project"]
    for name, place in project["scripts"].items():
        yield name
        module = importlib.import_module(place.partition(":")[0])
        if hasattr(module, "DAEMON"):
            yield from (f"{name} {flag}" for one in module.DAEMON._parser()._actions for flag in one.option_strings)

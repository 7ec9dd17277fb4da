"""Strict YAML and JSON: only values that JSON can hold, and no repeated keys. A YAML date stays a string."""

import json
import math
import re
from collections.abc import Hashable
from pathlib import Path
from typing import Any

import yaml

from fleet.model.config_value import ConfigError, ConfigProblem
from fleet.model.input_errors import shown


class _Loader(yaml.SafeLoader):
    def compose_mapping_node(self, anchor: Any) -> yaml.MappingNode:
        """Refuse repeated keys. This runs before `<<` is resolved, so a key may override a merged one."""
        node = super().compose_mapping_node(anchor)
        seen: set[Hashable] = set()
        for key in (key for key, _ in node.value if isinstance(key, yaml.ScalarNode)):
            if key.value in seen:
                raise yaml.MarkedYAMLError(None, None, f"the key {shown(key.value)} appears twice", key.start_mark)
            seen.add(key.value)
        return node


_Loader.yaml_implicit_resolvers = {
    first: [(tag, pattern) for tag, pattern in resolvers if not tag.endswith(":timestamp")]
    for first, resolvers in yaml.SafeLoader.yaml_implicit_resolvers.items()
}


def read_plain_file(path: Path, bytes_max: int = 2**28) -> Any:
    """Read a UTF-8, UTF-16 or UTF-32 file: as JSON if its name ends in `.json`, else as YAML. Raises ConfigError."""
    try:
        with path.open("rb") as file:
            content = file.read(bytes_max + 1)
        if len(content) <= bytes_max:
            return read_plain(content.decode(json.detect_encoding(content)), json_form=path.suffix.lower() == ".json")
        reason = f"is larger than {bytes_max} bytes"
    except UnicodeDecodeError as error:
        reason = f"has an invalid byte at offset {error.start}; save it as UTF-8"
    except ValueError as error:
        reason = str(error)
    except OSError as error:
        reason = f"cannot be read: {error.strerror}"
    raise ConfigError([ConfigProblem("file", reason, str(path))])


def read_plain(text: str, *, json_form: bool = False) -> Any:
    """Parse one document, or raise ValueError with a printable message of one line."""
    try:
        value = read_json(text) if json_form else yaml.load(text, Loader=_Loader)  # noqa: S506
        _check(value, frozenset(), set())
        return value
    except yaml.YAMLError as error:
        message = str(error).replace(' in "<unicode string>",', " at")
        if isinstance(error, yaml.MarkedYAMLError) and (mark := error.problem_mark):
            problem = ", ".join(filter(None, (error.context, error.problem)))
            message = f"{problem} (line {mark.line + 1}, column {mark.column + 1})"
        message = f"is not one YAML document: {message}"
    except json.JSONDecodeError as error:
        message = f"is not valid JSON: {error}"
    except RecursionError:
        message = "is nested too deeply"
    except (ValueError, TypeError, LookupError, AttributeError, OverflowError) as error:
        # PyYAML raises any of these if a value does not fit its tag.
        message = f"holds a value that cannot be read: {error}"
    raise ValueError("".join(char if char.isprintable() else ascii(char)[1:-1] for char in " ".join(message.split())))


def read_json(text: str) -> Any:
    """Like `json.loads`, but a repeated key is a ValueError with its position."""

    def unique(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
        found = dict(pairs)
        if len(found) != len(pairs):
            _raise_for_repeated_key(text)
        return found

    return json.loads(text, object_pairs_hook=unique)


def _raise_for_repeated_key(text: str) -> None:
    objects: list[set[str]] = []
    for token in re.finditer(r'("(?:[^"\\]|\\.)*")(\s*:)?|[{}]', text):
        if token[0] == "{":
            objects.append(set())
        elif token[0] == "}":
            objects.pop()
        elif token[2]:
            key = json.loads(token[1])
            at = token.start()
            if key in objects[-1]:
                line = text.count("\n", 0, at) + 1
                column = at - text.rfind("\n", 0, at)
                raise ValueError(f"the key {shown(key)} appears twice (line {line}, column {column})")
            objects[-1].add(key)


def _check(value: Any, parents: frozenset[int], seen: set[int]) -> None:
    """Refuse what JSON cannot hold. A value with many YAML aliases is visited once."""
    if isinstance(value, dict | list):
        if id(value) in parents:
            raise ValueError("an alias refers to a value that contains it")
        if id(value) not in seen:
            seen.add(id(value))
            for item in [*value, *value.values()] if isinstance(value, dict) else value:
                _check(item, parents | {id(value)}, seen)
    elif isinstance(value, str):
        value.encode()  # raises for lone surrogates
    elif isinstance(value, float) and not math.isfinite(value):
        raise ValueError(f"{value} is not a finite number")
    elif not isinstance(value, int | float | None):
        raise TypeError(f"JSON has no type {type(value).__name__}")

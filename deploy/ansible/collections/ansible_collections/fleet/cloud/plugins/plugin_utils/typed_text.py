"""The text of a play's values. Before a module sees them, YAML has made 1.1 of `1.10`, 8 of `010` and false of `no`.

Ansible marks each number and each key with its place in its file, so the text is read from there again. It counts only
if YAML reads it as the same value. A value from a template or the command line has no such text.
"""

import json
import re
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import yaml
from ansible.utils.display import Display

TEXT_COLLECTIONS: Final = ("tags", "labels", "node_labels", "placement_rules", "fixed_addresses")
_VALUE: Final = re.compile(r"([\w.:+-]*\w)")
_VALUE_AFTER_KEY: Final = re.compile(r"[^:]*:\s+(\w+)")


def with_typed_text(arguments: Mapping[str, Any], spec: Mapping[str, Any]) -> dict[str, Any]:
    """Return the arguments with text in all options that hold text."""
    typed = dict(arguments)
    for name, value in arguments.items():
        option = spec.get(name, {})
        is_text = "str" in {option.get("type"), option.get("elements")} and "choices" not in option
        if is_text or name in TEXT_COLLECTIONS:
            typed[name] = _as_text(value, name, key=name)
        elif "options" in option and isinstance(value, list):
            entries = option["options"]
            typed[name] = [with_typed_text(item, entries) if isinstance(item, Mapping) else item for item in value]
    return typed


def _as_text(value: Any, option: str, key: object = None) -> Any:
    if isinstance(value, Mapping):
        return {_as_text(name, option): _as_text(item, option, key=name) for name, item in value.items()}
    if isinstance(value, list):
        return [_as_text(item, option) for item in value]
    if isinstance(value, bool):  # it cannot carry a mark
        return _source_text(key, _VALUE_AFTER_KEY, value) or json.dumps(value)
    if not isinstance(value, int | float):
        return value
    text = _source_text(value, _VALUE, value)
    if text is None and isinstance(value, float):
        Display().warning(f"{option}: a text has become a number, which can change it (1.10 to 1.1); put it in quotes")
    return text or str(value)


def _source_text(marked: object, pattern: re.Pattern[str], value: object) -> str | None:
    try:
        from ansible._internal._datatag._tags import Origin  # noqa: PLC0415 - not public, so a later Ansible may lack it

        origin = Origin.get_tag(marked)
    except (ImportError, AttributeError):
        return None
    if origin is None or not (origin.path and origin.line_num and origin.col_num):
        return None
    with suppress(OSError, ValueError, IndexError, yaml.YAMLError):
        line = Path(origin.path).read_text(encoding="utf-8-sig").splitlines()[origin.line_num - 1]
        found = pattern.match(line, origin.col_num - 1)
        if found and yaml.safe_load(found[1]) == value:
            return found[1]
    return None

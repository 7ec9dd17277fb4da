"""Node labels and selectors. Keys and values have the same syntax and are case-sensitive."""

import re
from collections.abc import Mapping

from fleet.model.input_errors import Findings, invalid, kind_of, path_part, quoting_hint, shown

LABELS_MAX = 64
LABEL_SYNTAX = "1 to 63 letters, digits, '.', '_' or '-', starting and ending with a letter or digit"
LABEL = re.compile(r"[A-Za-z0-9](?:[A-Za-z0-9._-]{0,61}[A-Za-z0-9])?", re.ASCII)


def is_label(text: str) -> bool:
    return LABEL.fullmatch(text) is not None


def can_be_declared(labels: Mapping[str, str]) -> bool:
    return len(labels) <= LABELS_MAX and all(is_label(key) and is_label(value) for key, value in labels.items())


def parse_labels(value: object, path: str = "labels") -> dict[str, str]:
    if not isinstance(value, dict):
        raise invalid(path, f"must be an object of labels, not {kind_of(value)}")
    if len(value) > LABELS_MAX:
        raise invalid(path, f"takes at most {LABELS_MAX} labels, not {len(value)}")
    findings = Findings()
    for key, text in value.items():
        for name, part in (("key", key), ("value", text)):
            if not isinstance(part, str):
                problem = f"the {name} must be a string, not {kind_of(part)}{quoting_hint(part)}"
                findings.add(f"{path}[{path_part(key)}]", problem)
            elif not is_label(part):
                findings.add(f"{path}[{path_part(key)}]", f"the {name} {shown(part)} must be {LABEL_SYNTAX}")
    findings.finish()
    return dict(value)


def parse_pair(text: str) -> tuple[str, str]:
    key, equals, value = (part.strip() for part in text.partition("="))
    if not equals:
        raise ValueError(f"{shown(text)} is not a label; write key=value")
    for name, part in (("key", key), ("value", value)):
        if not is_label(part):
            raise ValueError(f"the {name} {shown(part)} of the label {shown(text)} must be {LABEL_SYNTAX}")
    return key, value


def selector_text(labels: Mapping[str, str]) -> str:
    return ",".join(f"{key}={value}" for key, value in sorted(labels.items()))

"""Fills the template of a sentence from an event's payload.

An event may lack any field, because it is old or because the nodes are hidden from its reader.

    {node}           a field
    {node|its node}  with a text for the case that it is missing
    {size_gb:disk}   written by one of `_FORMS`
    {*:size}         the whole payload, written by such a form
    [ on {node}]     a part that is left out if one of its fields is missing
"""

import re
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final

from fleet.model.power.pause_causes import pause_cause
from fleet.sentences import values
from fleet.sentences.plain_words import summary_in_words

Payload = Mapping[str, Any]
Sentence = str | Callable[[Payload], str]
"""A template, or a function that returns the finished sentence."""

_OPTIONAL: Final = re.compile(r"\[([^]]*)]")
_FIELD: Final = re.compile(r"\{(?P<name>\w+|\*)(?::(?P<form>\w+))?(?:\|(?P<default>[^}]*))?}")
_OPERATIONS: Final = {
    "migrate": "migration",
    "evacuate": "evacuation",
    "sleep": "change to sleep",
    "add_disk": "addition of a disk",
    "resize_disk": "resize of a disk",
    "remove_disk": "removal of a disk",
    "move_disk": "move of a disk",
    "change_disc": "change of a CD-ROM",
    "repair_disks": "repair of the disks",
    "revive": "revival",
    "end_rescue": "end of the rescue",
    "clean": "clean-up",
}
_TASKS: Final = {"evacuate": "evacuation", "make_room": "task to make room"}
_FORMS: Final[Mapping[str, Callable[[Any], str]]] = {
    "bytes": values.file_size,
    "disk": values.disk,
    "duration": values.duration,
    "lacking": values.lacking,
    "limits": partial(values.size, prefix="limit_"),
    "list": values.with_and,
    "memory": values.memory,
    "operation": lambda kind: _OPERATIONS.get(kind) or values.words(kind),
    "pause_cause": pause_cause,
    "requested": partial(values.size, prefix="requested_"),
    "size": values.size,
    "summary": summary_in_words,
    "task": lambda kind: _TASKS.get(kind) or values.words(kind),
    "words": values.words,
}


def fill(template: str, payload: Payload, **more: Any) -> str:
    """`more` adds or replaces fields. The value of a field is never read as a template."""
    fields = {**payload, **more, "*": payload}

    def text_of(field: re.Match[str]) -> str:
        value = fields.get(field["name"])
        if value in (None, ""):
            return field["default"] or ""
        text = _FORMS[field["form"]](value) if field["form"] else str(value)
        return text or field["default"] or ""

    parts = []
    for position, part in enumerate(_OPTIONAL.split(template)):
        is_optional = position % 2 == 1
        if not is_optional or all(map(text_of, _FIELD.finditer(part))):
            parts.append(_FIELD.sub(text_of, part))
    return "".join(parts)


def either(flag: str, if_set: str, otherwise: str) -> Sentence:
    """Choose the template by a field of the payload."""
    return lambda payload: fill(if_set if payload.get(flag) else otherwise, payload)


def with_phrase(template: str, field: str, phrases: Mapping[str, str]) -> Sentence:
    """Fill `{phrase}` with the words for the code in `field`. It is missing for an unknown code."""
    return lambda payload: fill(template, payload, phrase=phrases.get(payload.get(field, "")))


def with_count(template: str, field: str, noun: str) -> Sentence:
    """Fill `{count}` with a text such as `3 moves`. It is missing for 0."""

    def write(payload: Payload) -> str:
        number = payload.get(field)
        return fill(template, payload, count=values.counted(number, noun) if number else None)

    return write


def with_changes(template: str, before: str, after: str) -> Sentence:
    """Fill `{changes}` with the differences between two fields."""
    return lambda payload: fill(template, payload, changes=values.changes(payload.get(before), payload.get(after)))

"""A part is an object without a timeline of its own, such as a key. Its events store `KIND:NAME` for the search."""

from collections.abc import Mapping
from typing import Any, Final

KINDS: Final = ("person", "group", "key", "setting", "snapshot", "image", "network", "instance")
CHARACTERS_MAX: Final = 255


def part(kind: str, name: str) -> str:
    """Users write addresses and settings in either case."""
    return f"{kind}:{name}".lower()[:CHARACTERS_MAX]


def part_of(object_type: str, object_id: str, message: str, payload: Mapping[str, Any]) -> str | None:
    if payload.get("name"):
        if "snapshot" in payload:
            return part("snapshot", payload["name"])
        if message.startswith("network "):
            return part("network", payload["name"])
        if object_type == "namespace" and "instance" in payload:  # its create was refused
            return part("instance", payload["name"])
    if (object_type, object_id) == ("cluster", "config") and payload.get("key"):
        return part("setting", payload["key"])
    return next((part(kind, payload[kind]) for kind in ("person", "group", "key", "image") if payload.get(kind)), None)

"""Amounts, times and lists as text for people."""

import json
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

from fleet.model.capacity.resources import noun_of
from fleet.placement.explain.ruled_out import listed

NAMES_SHOWN: Final = 8


def words(code: str) -> str:
    return code.replace("_", " ")


def counted(count: int, noun: str) -> str:
    return f"{count} {noun}" if count == 1 else f"{count} {noun}s"


def memory(size_mb: float) -> str:
    return _number(size_mb, "MiB") if size_mb < 1024 else _number(size_mb / 1024, "GiB")


def disk(size_gb: float) -> str:
    return _number(size_gb, "GiB") if size_gb < 10 * 1024 else _number(size_gb / 1024, "TiB")


def file_size(size_bytes: int) -> str:
    size = float(size_bytes)
    for unit in ("B", "KiB", "MiB", "GiB"):
        if size < 1024:
            return _number(size, unit)
        size /= 1024
    return _number(size, "TiB")


def _number(value: float, unit: str) -> str:
    return f"{value:,.1f}".removesuffix(".0") + f" {unit}"


def duration(seconds: float) -> str:
    """Round down to one unit."""
    if seconds < 60:
        return f"{max(0, round(seconds))} s"
    if seconds < 2 * 3600:
        return f"{seconds // 60:.0f} min"
    if seconds < 2 * 86_400:
        return f"{seconds // 3600:.0f} h"
    return f"{seconds // 86_400:.0f} d"


def with_and(parts: Iterable[str]) -> str:
    """Return `a, b and c`, without the empty parts."""
    given = [part for part in parts if part]
    return listed(given) if given else ""


def abridged(names: Sequence[str], total: int) -> str:
    """`names` may be cut short already, or hidden from a tenant."""
    more = f" and {total - NAMES_SHOWN} more" if names and total > NAMES_SHOWN else ""
    return ", ".join(names[:NAMES_SHOWN]) + more


def size(fields: Mapping[str, Any], prefix: str = "") -> str:
    """Return `2 vCPUs, 4 GiB of memory and 10 GiB of disk`. `prefix` selects other keys, such as `limit_cpus`."""
    cpus = fields.get(f"{prefix}cpus")
    memory_mb = fields.get(f"{prefix}memory_mb")
    disk_gb = fields.get(f"{prefix}disk_gb")
    parts = []
    if cpus is not None:
        parts.append(counted(cpus, "vCPU"))
    if memory_mb is not None:
        parts.append(f"{memory(memory_mb)} of memory")
    if disk_gb:
        parts.append(f"{disk(disk_gb)} of disk")
    return with_and(parts)


def lacking(dimensions: Any) -> str:
    """Name the resources that do not suffice among the figures of a guard."""
    if not isinstance(dimensions, list):  # a refusal of all candidates has only counts
        return ""
    short = [figure["dimension"] for figure in dimensions if figure.get("exceeded")]
    return with_and("idle CPU time" if resource == "demand" else noun_of(resource) for resource in short)


def changes(before: Mapping[str, Any] | None, after: Mapping[str, Any] | None) -> str:
    """Return `region from north to south; labels from none to rack=a`."""
    before = before or {}
    after = after or {}
    return "; ".join(
        f"{words(name)} from {_value(before.get(name))} to {_value(after.get(name))}" for name in {**before, **after}
    )


def _value(value: Any) -> str:
    if value in (None, "", [], {}):
        return "none"
    if isinstance(value, bool):
        return "yes" if value else "no"
    if not isinstance(value, Mapping | list):
        return str(value)
    items = value.values() if isinstance(value, Mapping) else value
    if any(isinstance(item, Mapping | list) for item in items):
        return json.dumps(value, ensure_ascii=False)
    if isinstance(value, Mapping):
        return ", ".join(key if item in (None, "") else f"{key}={item}" for key, item in value.items())
    return ", ".join(map(str, value))

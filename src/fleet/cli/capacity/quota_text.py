"""A quota as a table, for `fleet quota` and `fleet namespace show`."""

from collections.abc import Mapping
from typing import Any

from fleet.cli.capacity.resource_option import resource_limits_of
from fleet.cli.printing.output import Output, warn
from fleet.model.capacity.resources import DIMENSIONS


def amounts_of(quota: Mapping[str, Any]) -> list[tuple[str, int, int | None]]:
    """Return the name, use and limit of each dimension, and of each resource that has a limit."""
    sizes = [(name, quota[f"used_{name}"], quota[f"limit_{name}"]) for name in DIMENSIONS]
    return [*sizes, *resource_limits_of(quota)]


def print_quota(output: Output, quota: Mapping[str, Any]) -> None:
    for warning in quota["warnings"]:
        warn(warning)
    if not output.is_human:
        output.record(quota)
        return
    rows = [
        {"dimension": name, "quota": limit, "used": used, "left": None if limit is None else max(0, limit - used)}
        for name, used, limit in amounts_of(quota)
    ]
    output.listing(rows, ("dimension", "quota", "used", "left"))

"""`--resource NAME=AMOUNT`, for instances, nodes and claims."""

import re
from collections.abc import Mapping, Sequence
from typing import Any

from typer import Option

from fleet.cli.flags import pairs
from fleet.cli.outcome import Misused


def resource_option(help_text: str) -> Any:
    return Option("--resource", metavar="NAME=N", help=f"{help_text}; repeatable")


def resource_fields(texts: Sequence[str] | None, field: str, *, removes: bool = False) -> dict[str, Any]:
    """Return the field for the API, which checks the names. compat(0.2.0): it refuses even an empty one."""
    amounts: dict[str, int | None] = {}
    for name, text in pairs(list(texts or ()), "--resource").items():
        if removes and not text:
            amounts[name] = None
        elif re.fullmatch(r"[0-9]{1,100}", text):
            amounts[name] = int(text)
        else:
            raise Misused(f"--resource {name}={text}: the amount must be a whole number, 0 or more")
    return {field: amounts} if amounts else {}


def quotas_of(answer: Mapping[str, Any]) -> list[tuple[str, int, int]]:
    """Return the name, use and limit of each quota of a claim or a namespace. compat(0.2.0): its API has none."""
    return [(name, answer["used_resources"][name], limit) for name, limit in answer.get("limit_resources", {}).items()]

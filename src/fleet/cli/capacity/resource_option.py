"""`--resource NAME=AMOUNT`, for instances, nodes and claims."""

import re
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from typer import Option

from fleet.cli.outcome import Misused
from fleet.cli.parsing.flags import pairs
from fleet.cli.parsing.sizes import Change, absolute, new_disk_gb, size_gib
from fleet.model.capacity.resources import POOL_PREFIX


def resource_option(help_text: str, *, signed: bool = False) -> Any:
    return Option("--resource", metavar="NAME=[+-]N" if signed else "NAME=N", help=f"{help_text}; repeatable")


def resource_fields(
    texts: Sequence[str] | None,
    field: str,
    *,
    removes: bool = False,
    read_current: Callable[[], Mapping[str, int]] | None = None,
) -> dict[str, Any]:
    """Return the field for the API, which checks the names. Without amounts, the request lacks the field.

    With `read_current`, an amount with a sign is a change of the current one.
    """
    amounts: dict[str, int | Change | None] = {}
    for name, text in pairs(list(texts or ()), "--resource").items():
        if removes and not text:
            amounts[name] = None
        elif re.fullmatch(r"[0-9]{1,100}", text):
            amounts[name] = int(text)
        elif read_current and re.fullmatch(r"[-+][0-9]{1,100}", text):
            amounts[name] = Change(int(text))
        elif name.startswith(POOL_PREFIX):
            try:
                amounts[name] = new_disk_gb(text) if read_current else size_gib(text)
            except ValueError as error:
                raise Misused(f"--resource {name}: {error}") from None
        else:
            allowed = "or a change such as +1" if read_current else "0 or more"
            raise Misused(f"--resource {name}={text}: the amount must be a whole number, {allowed}")
    if not amounts:
        return {}
    return {field: absolute(amounts, read_current) if read_current else amounts}


def resized_resources(texts: Sequence[str] | None, read_instance: Callable[[], Mapping[str, Any]]) -> dict[str, Any]:
    """Return the field of a resize. An instance has 0 of a resource that it does not list."""

    def read_held() -> Counter[str]:
        return Counter(read_instance()["custom_resources"])

    return resource_fields(texts, "custom_resources", removes=True, read_current=read_held)


def resource_limits_of(answer: Mapping[str, Any]) -> list[tuple[str, int, int]]:
    """Return the name, use and limit of each resource of a claim or a namespace."""
    return [(name, answer["used_resources"][name], limit) for name, limit in answer["limit_resources"].items()]

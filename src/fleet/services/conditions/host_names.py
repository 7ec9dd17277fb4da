"""Servers of MariaDB and Redis are known by address, and an operator knows hosts by name. FENCE_FILE links the two."""

import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from typing import Final

from fleet.model.condition import Condition
from fleet.model.fence_devices import FenceDevice

_SERVERS: Final = ("mariadb", "redis")


def named(find: Callable[[], Iterable[Condition]], devices: Mapping[str, FenceDevice]) -> list[Condition]:
    """Return what `find` finds, with each known address in its texts as `192.0.2.12:3306 (hv2)`. The ids stay."""
    names = {
        address: node
        for node, device in devices.items()
        for server, address in device.runs.items()
        if server in _SERVERS and address != node
    }
    if not names:
        return list(find())
    hosts = "|".join(map(re.escape, names))
    # It matches no part of a longer address, of a URL, or of a command.
    pattern = re.compile(rf"`[^`]*`|(?<!\S)\[?(?P<host>{hosts})\]?(?::\d+)?(?=[,;:.]?(?:\s|$))")

    def with_name(match: re.Match[str]) -> str:
        return f"{match[0]} ({names[match['host']]})" if match["host"] else match[0]

    return [
        replace(
            condition,
            sentence=pattern.sub(with_name, condition.sentence),
            next_step=pattern.sub(with_name, condition.next_step),
        )
        for condition in find()
    ]

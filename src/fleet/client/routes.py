"""How a request names its object, and whether it may be sent twice.

| request                         | after a lost answer                                       |
|---------------------------------|-----------------------------------------------------------|
| DELETE of an instance by name   | not sent again: a new instance may have the name by then  |
| DELETE of a disk                | sent again only with its key, for the same reason         |
| GET, PUT, PATCH, other DELETEs  | sent again: it names the state that it wants              |
| a POST in `HARMLESS`            | likewise                                                  |
| a POST in `KEYED`, with its key | sent again: the API repeats its first answer              |
| any other POST                  | not sent again: a second reboot or migration would happen |
"""

import re
from collections.abc import Mapping
from typing import Any, Final
from urllib.parse import quote, urlencode

from fleet.client.errors import InvalidArgument

KEYED: Final = re.compile(
    r"/instances(/batch|/recreate|/[^/]+/(disks|fork|snapshots|takeover))?"
    r"|/images"
    r"|/networks"
    r"|/nodes(/[^/]+/token)?"
    r"|/auth/namespaces(/[^/]+/(claims|keys|keys/[^/]+/rotate))?"
)
HARMLESS: Final = re.compile(
    r"/auth(/logout|/session|/session/token)?"
    r"|/placements/explain|/admin/ledger/verify|/nodes/[^/]+/(cordon|uncordon|undrain)|/instances/[^/]+/(start|stop)"
    r"|/snapshot-imports(/check|/[^/]+/complete)?"
)
DISK: Final = re.compile(r"/instances/[^/]+/disks/[^/]+")
INSTANCE_BY_NAME: Final = re.compile(r"/instances/(?![0-9a-f-]{36}$)[^/]+")


def honours_key(method: str, path: str) -> bool:
    keyed = {"POST": KEYED, "DELETE": DISK}.get(method)
    return keyed is not None and keyed.fullmatch(path.partition("?")[0]) is not None


def is_repeatable(method: str, path: str, *, has_key: bool) -> bool:
    route = path.partition("?")[0]
    if method == "DELETE":
        return has_key if DISK.fullmatch(route) else not INSTANCE_BY_NAME.fullmatch(route)
    if method != "POST" or HARMLESS.fullmatch(route):
        return True
    return has_key and honours_key(method, path)


def expecting(expected: Mapping[str, Any] | None) -> dict[str, Any] | None:
    """Return the body of a request that has no other field."""
    return {"expected": dict(expected)} if expected else None


def segment(name: str) -> str:
    """Quote a name for a path. An empty name would address the parent resource."""
    if not name:
        raise InvalidArgument("the name is empty", "give a name or a uuid; is a variable unset?")
    return quote(name, safe="")


def with_query(path: str, query: Mapping[str, Any]) -> str:
    """Leave out what is None, and repeat a parameter for each item of a list."""
    encoded = urlencode(without_none(**query), doseq=True)
    if not encoded:
        return path
    return f"{path}&{encoded}" if "?" in path else f"{path}?{encoded}"


def without_none(**values: Any) -> dict[str, Any]:
    return {name: value for name, value in values.items() if value is not None}

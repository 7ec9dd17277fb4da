"""Which requests a read-only key may make. Authentication checks this, so a new route is closed until it is marked.

| mark, below the route's decorator | a read-only key may |
|---|---|
| `@reads_only` | use the route. It must store nothing, and return no user data, console text, disk or secret. |
| `@has_dry_run` | send a body with `"dry_run": true`, to which the same applies |
| none | not use it |
"""

import json
from collections.abc import Callable
from typing import Any, Final, Literal, TypeVar

from starlette.requests import HTTPConnection, Request

from fleet.model.errors import Forbidden
from fleet.services.access.authentication import Caller

Access = Literal["yes", "dry run", "no"]
Endpoint = TypeVar("Endpoint", bound=Callable[..., Any])

_access: Final[dict[object, Access]] = {}


def reads_only(endpoint: Endpoint) -> Endpoint:
    _access[endpoint] = "yes"
    return endpoint


def has_dry_run(endpoint: Endpoint) -> Endpoint:
    _access[endpoint] = "dry run"
    return endpoint


def access_to(endpoint: object) -> Access:
    return _access.get(endpoint, "no")


async def require_access(request: HTTPConnection, caller: Caller) -> None:
    """Raise Forbidden unless this read-only caller may make the request."""
    access = access_to(request.scope.get("endpoint"))
    if access == "yes" or (access == "dry run" and await _is_dry_run(request)):
        return
    limit = "it changes nothing, and reads no user data, consoles or disks"
    remedy = "ask for a dry run, or use another key" if access == "dry run" else "use another key"
    raise Forbidden(f"the key {caller.by} is read-only: {limit}; {remedy}", read_only=True)


async def _is_dry_run(request: HTTPConnection) -> bool:
    """The route gets the same value, because the request parses its body only once."""
    if not isinstance(request, Request):
        return False
    try:
        body = await request.json()
    except json.JSONDecodeError:
        return False
    return isinstance(body, dict) and body.get("dry_run") is True

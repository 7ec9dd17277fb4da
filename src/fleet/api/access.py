"""The permission that each route declares, and its check. The API does not start with a route that declares none."""

import json
from collections.abc import Callable, Iterable
from typing import Final, NamedTuple, TypeVar

from starlette.requests import HTTPConnection, Request
from starlette.routing import BaseRoute, Route
from starlette.types import ASGIApp

from fleet.model.access.permissions import OF_ROUTES, Permission
from fleet.model.errors import Forbidden
from fleet.services.access.caller import NODES_ONLY, Caller

Endpoint = TypeVar("Endpoint", bound=Callable[..., object])

_ATTRIBUTE: Final = "fleet_access"


class Access(NamedTuple):
    permission: Permission
    preview: Permission | None = None  # suffices for a body with `"dry_run": true`


def needs(permission: Permission, *, has_preview: bool = False) -> Callable[[Endpoint], Endpoint]:
    """Declare a route's permission, below the route's decorator.

    `has_preview`: with `"dry_run": true` in its body, the route stores nothing, and returns no guest's data or secret.
    """
    holders = OF_ROUTES[permission]
    access = Access(permission, holders.preview if has_preview else None)

    def declare(endpoint: Endpoint) -> Endpoint:
        if hasattr(endpoint, _ATTRIBUTE):
            raise TypeError(f"{endpoint} declares a second permission")
        setattr(endpoint, _ATTRIBUTE, access)
        return endpoint

    return declare


def public_route(path: str, endpoint: ASGIApp | Callable[[Request], object], methods: list[str] | None = None) -> Route:
    """For what FastAPI need not describe, such as a file."""
    if not hasattr(endpoint, _ATTRIBUTE):
        needs(Permission.PUBLIC)(endpoint)
    return Route(path, endpoint, methods=methods, include_in_schema=False)


def access_to(endpoint: object) -> Access:
    access: Access | None = getattr(endpoint, _ATTRIBUTE, None)
    if access is None:
        raise TypeError(f"{endpoint} declares no permission; put `@needs` below its route's decorator")
    return access


def require_declared(routes: Iterable[BaseRoute]) -> None:
    for route in routes:
        access_to(getattr(route, "endpoint", route))


async def authorize(request: HTTPConnection, caller: Caller) -> None:
    """Raise Forbidden unless the caller has the permission of the request's route."""
    permission, preview = access_to(request.scope["endpoint"])
    if caller.may(permission):
        if caller.node and request.path_params.get("name", caller.node) != caller.node:
            raise Forbidden(NODES_ONLY)
        return
    may_preview = preview is not None and caller.may(preview)
    if not (may_preview and await _is_preview(request)):
        raise caller.refusal(permission, "; without it, ask for a dry run" if may_preview else "")


async def _is_preview(request: HTTPConnection) -> bool:
    """The route gets the same value, because the request parses its body only once."""
    if not isinstance(request, Request):
        return False
    try:
        body = await request.json()
    except json.JSONDecodeError:
        return False
    return isinstance(body, dict) and body.get("dry_run") is True

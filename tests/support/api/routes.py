"""The routes that the API serves, as `METHOD PATH`."""

from pathlib import Path

from fastapi.routing import APIWebSocketRoute
from starlette.responses import Response
from starlette.routing import BaseRoute

from fleet.api.app import application
from fleet.api.shakenfist.routes import router as shakenfist


def all_routes() -> list[BaseRoute]:
    return [*application("test").routes, *shakenfist.routes]


def names_of(route: BaseRoute) -> set[str]:
    if isinstance(route, APIWebSocketRoute):
        return {f"WS {route.path}"}
    is_web_file = isinstance(route.endpoint, Response) and Path(route.path).suffix and route.path != "/app.js"
    if is_web_file or route.path == "/sf/{rest:path}":  # the latter only leads to the routes of /sf, or says why not
        return set()
    return {f"{method.replace('HEAD', 'GET')} {route.path}" for method in route.methods}

"""The files of the web console and of the manual, and the permissions by which the console hides actions."""

from collections.abc import Mapping
from pathlib import Path
from typing import Final

from anyio.to_thread import run_sync
from fastapi import Request
from fastapi.routing import APIRoute
from pydantic import Field
from starlette.responses import JSONResponse, Response

from fleet.api import manual, novnc, xterm
from fleet.api.access import access_to, needs, public_route
from fleet.api.dependencies import CallerDep
from fleet.api.routing import make_router
from fleet.api.schemas import ResponseModel
from fleet.model.access.permissions import Permission
from fleet.model.access.rights import Role
from fleet.model.errors import NoSuch
from fleet.release import RELEASE

router = make_router("namespaces", "")
ROOT: Final = Path(__file__).parents[2] / "web"
MEDIA_TYPES: Final = {".html": "text/html", ".js": "text/javascript", ".css": "text/css", ".svg": "image/svg+xml"}
HEADERS: Final = {
    # Text that escapes HTML quoting still cannot run as a script.
    "Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; "
    "connect-src 'self'; frame-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
    "require-trusted-types-for 'script'",
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "no-referrer",
    "Cache-Control": "no-cache",
}
TERMINAL_PAGE: Final = "/terminal/"
SCREEN_PAGE: Final = "/screen/"
# xterm.js and noVNC need inline styles, and they parse what a guest sends. The sandbox gives each an origin of its own,
# so it cannot read the token, and it may open no connection.
FRAME_POLICY: Final = (
    "sandbox allow-scripts; default-src 'none'; script-src 'self'; "
    "style-src 'self' 'unsafe-inline'; base-uri 'none'; form-action 'none'; frame-ancestors 'self'"
)
FRAME_HEADERS: Final = {
    TERMINAL_PAGE: HEADERS | {"Content-Security-Policy": FRAME_POLICY},
    # noVNC turns cursors and JPEG rectangles into data URLs.
    SCREEN_PAGE: HEADERS | {"Content-Security-Policy": f"{FRAME_POLICY}; img-src data:"},
}
# A frame with an origin of its own can load a module only with CORS.
SCREEN_FILE_HEADERS: Final = HEADERS | {"Access-Control-Allow-Origin": "*"}

MANUAL_PAGE: Final = "/manual/"
# The manual has the origin of the token, and needs no script.
MANUAL_HEADERS: Final = HEADERS | {
    "Content-Security-Policy": "default-src 'none'; style-src 'self'; img-src 'self'; "
    "base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
}


class PermissionsAnswer(ResponseModel):
    namespace: str
    key: str = Field(description="The name of the key behind the token")
    role: Role
    tag: str | None = Field(description="If set, only the guests with this tag exist for the caller")
    permissions: list[Permission]
    admin: bool = Field(description="Only the admin sees other namespaces and sets fields marked admin only")
    read_only: bool = Field(description="Whether its role is `viewer`")
    routes: list[str] = Field(
        description="Such as `POST /instances/{uuid}/stop`; without those that it may only preview"
    )


@router.get("/auth/permissions", operation_id="permission_list")
@needs(Permission.READ_BASICS)
async def permissions(request: Request, caller: CallerDep) -> PermissionsAnswer:
    """Show the caller's role and permissions, and the routes that it may use."""
    routes = [
        f"{method} {route.path}"
        for route in request.app.routes
        if isinstance(route, APIRoute) and caller.may(access_to(route.endpoint).permission)
        for method in route.methods or ()
    ]
    return PermissionsAnswer(
        namespace=caller.namespace,
        key=caller.key,
        role=caller.rights.role,
        tag=caller.rights.tag_text,
        permissions=caller.permissions,
        admin=caller.may(Permission.READ_CLUSTER),
        read_only=caller.rights.role is Role.VIEWER,
        routes=sorted(routes),
    )


async def _read_xterm(request: Request) -> xterm.Files | None:
    return await run_sync(xterm.read, Path(request.app.state.context.settings.xterm_path))


async def _terminal_status(request: Request) -> Response:
    return JSONResponse({"installed": await _read_xterm(request) is not None}, headers=HEADERS)


async def _xterm_file(request: Request) -> Response:
    files = await _read_xterm(request)
    if files is None:
        raise NoSuch("file")
    suffix = Path(request.url.path).suffix
    return Response(files.script if suffix == ".js" else files.style, 200, HEADERS, MEDIA_TYPES[suffix])


async def _read_novnc(request: Request) -> Mapping[str, bytes]:
    return await run_sync(novnc.read, request.app.state.context.settings.novnc_path)


async def _screen_status(request: Request) -> Response:
    return JSONResponse({"installed": bool(await _read_novnc(request))}, headers=HEADERS)


async def _novnc_module(request: Request) -> Response:
    modules = await _read_novnc(request)
    module = modules.get(request.path_params["name"])
    if module is None:
        raise NoSuch("file")
    return Response(module, 200, SCREEN_FILE_HEADERS, MEDIA_TYPES[".js"])


def _manual_file(request: Request) -> Response:
    name = request.path_params["name"] or manual.INDEX
    if name not in manual.files():
        raise NoSuch("page")
    return Response(manual.content(name), 200, MANUAL_HEADERS, manual.MEDIA_TYPES[Path(name).suffix])


router.routes.append(public_route(f"{MANUAL_PAGE}{{name:path}}", _manual_file))
router.routes.append(public_route(f"{SCREEN_PAGE}status", _screen_status))
router.routes.append(public_route(f"{SCREEN_PAGE}novnc/{{name:path}}", _novnc_module))
router.routes.append(public_route(f"{TERMINAL_PAGE}status", _terminal_status))
router.routes.append(public_route(f"{TERMINAL_PAGE}xterm.js", _xterm_file))
router.routes.append(public_route(f"{TERMINAL_PAGE}xterm.css", _xterm_file))
for _file in sorted(ROOT.rglob("*")):
    if _file.suffix in MEDIA_TYPES:
        _path = f"/{_file.relative_to(ROOT)}".removesuffix("index.html")
        _headers = FRAME_HEADERS.get(_path, SCREEN_FILE_HEADERS if _path.startswith(SCREEN_PAGE) else HEADERS)
        _content = _file.read_bytes().replace(b"{{release}}", RELEASE.encode())  # so that the page knows its own
        _response = Response(_content, 200, _headers, MEDIA_TYPES[_file.suffix])
        router.routes.append(public_route(_path, _response, methods=["GET"]))

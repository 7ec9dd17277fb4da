"""The static files of the web page. The page reads its data through the API with the user's token."""

from importlib import resources
from typing import Final

from fastapi import APIRouter
from starlette.responses import Response
from starlette.routing import Route

FILES: Final = {
    "/": ("index.html", "text/html; charset=utf-8"),
    "/app.js": ("app.js", "text/javascript; charset=utf-8"),
    "/style.css": ("style.css", "text/css; charset=utf-8"),
    "/icon.svg": ("icon.svg", "image/svg+xml"),
}
HEADERS: Final = {
    # Text that escapes HTML quoting still cannot run as a script.
    "Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; "
    "connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "no-referrer",
    "Cache-Control": "no-cache",
}


router = APIRouter()
for _path, (_name, _media_type) in FILES.items():
    _file = Response(resources.files("fleet.web").joinpath(_name).read_bytes(), 200, HEADERS, _media_type)
    router.routes.append(Route(_path, _file, methods=["GET"]))

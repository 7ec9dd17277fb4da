"""The two routes by which requests enter `/sf`. The others are built at the first request, so sf-api starts as fast."""

from typing import Final

from anyio.to_thread import run_sync
from starlette.responses import PlainTextResponse
from starlette.types import ASGIApp, Receive, Scope, Send

from fleet.api.access import public_route
from fleet.api.shakenfist import PREFIX

# The client searches the root page for these words before it makes a call.
OFFERED: Final = ("cluster-resources", "events-by-type", "get-instance-namespace", "node-get")
# Without its word, such a call ends in a stack trace. With it, the call arrives here and gets a reason.
REFUSED: Final = (
    *("agentoperations-crud", "instance-agentoperations-all", "instance-execute", "instance-get", "instance-put-blob"),
    *("artifact-upload-types", "blob-data-limit", "blob-events", "blob-single-checksum"),
    *("extra-dns-entries", "get-network-namespace", "hot-plug-interface", "list-addresses", "provide-dns"),
    *("cluster-cacert", "instance-screenshot", "node-process-metrics", "route-addresses"),
)
ROOT_PAGE: Final = f"""\
This is fleet's translation of the Shaken Fist API.

Offered: {" ".join(OFFERED)}
Refused with a reason: {" ".join(REFUSED)}
"""


def _load_router() -> ASGIApp:
    from fleet.api.shakenfist.routes import router  # noqa: PLC0415 - building the routes takes time

    return router


class _LazyRouter:
    def __init__(self) -> None:
        self._router: ASGIApp | None = None

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if self._router is None:
            self._router = await run_sync(_load_router)
        await self._router(scope, receive, send)


ROUTES: Final = (
    public_route(PREFIX, PlainTextResponse(ROOT_PAGE), methods=["GET"]),
    public_route(PREFIX + "/{rest:path}", _LazyRouter()),  # each route behind it declares its own permission
)

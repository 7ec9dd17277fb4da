"""All routes below `/sf`, and the refusal of everything else that the client can ask for."""

import re
from typing import Final

from fastapi import APIRouter
from starlette.requests import Request
from starlette.responses import Response

from fleet.api.access import public_route, require_declared
from fleet.api.problems import problem
from fleet.api.shakenfist import PREFIX, claims, deletes, guests, instances, metadata, namespaces, nodes

# The first pattern that matches the start of the path gives the reason.
REASONS: Final = {
    r"/|$": f"the URL must end in {PREFIX}, without a slash",
    r"networks|interfaces|instances/[^/]+/interfaces": "fleet has no virtual networks; a guest joins those of its node",
    r"artifacts|blob|label|upload": "fleet has no artifacts, blobs or labels; `fleet image` manages its images",
    r"agentoperations|instances/[^/]+/agent": "fleet runs no commands in guests and copies no files; use SSH",
    r"instances/[^/]+/snapshot": "fleet's snapshots are no artifacts; use `fleet snapshot`",
    r"instances/[^/]+/(un)?pause": "fleet cannot pause a guest; poweron resumes one that its hypervisor has paused",
    r"instances/[^/]+/vdi": "no node opens a port for a viewer; use `fleet instance screen`",
    r"instances/[^/]+/screenshot": "fleet stores no screenshot as a blob; use `fleet instance screenshot`",
    r"instances/[^/]+/consoledata": "fleet cannot clear a console log",
    r"auth/namespaces/[^/]+/trust": "fleet has no trust between namespaces; only `system` sees the others",
    r"(auth/namespaces|nodes)/[^/]+/metadata": "fleet keeps metadata only for instances",
    r"nodes/[^/]+$": "nodes are read-only here; use `fleet node`",
}
OTHER_REASON: Final = "fleet does not translate this call of the Shaken Fist API"
METHODS: Final = ["GET", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"]
_MODULES: Final = (instances, deletes, metadata, guests, nodes, namespaces, claims)


async def refuse(request: Request) -> Response:
    """This is no 404, from which a client would conclude that an object is absent."""
    path = request.path_params["rest"]
    reason = next((reason for pattern, reason in REASONS.items() if re.match(pattern, path)), OTHER_REASON)
    return problem("not_supported", reason)


router = APIRouter()
router.routes.extend(route for module in _MODULES for route in module.router.routes)
router.routes.append(public_route(PREFIX + "/{rest:path}", refuse, methods=METHODS))
require_declared(router.routes)

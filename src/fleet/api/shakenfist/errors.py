"""Turns problem documents into the errors that the Shaken Fist client prints.

Its command line prints `error` for the statuses in `PRINTED`, and a stack trace for any other. So:

| fleet's status or code                  | under `/sf` | the client                                    |
|-----------------------------------------|-------------|-----------------------------------------------|
| one of `PRINTED`                        | the same    | prints the message                            |
| busy, and nothing was done              | 406         | repeats the request until its deadline        |
| no node qualifies                       | 507         | prints the message                            |
| a rate limit, or a silent worker        | 409         | prints the message                            |
| any other 4xx                           | 400         | prints the message                            |
| any other 5xx; it may have taken effect | 500         | prints the whole document, and does not retry |
| a failed login, or a 503 of claims      | the same    | prints any status; has no calls for claims    |
"""

import json
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from starlette.datastructures import Headers, MutableHeaders
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from fleet.api.problems import MEDIA_TYPE, problem
from fleet.api.schemas import json_bytes
from fleet.api.shakenfist import PREFIX

PRINTED: Final = frozenset({400, 401, 403, 404, 406, 409, 500, 507})
STATUS_OF_CODE: Final[Mapping[str, int]] = {
    **dict.fromkeys(("overloaded", "placement_busy"), 406),
    **dict.fromkeys(("affinity_unsatisfied", "pin_ineligible", "labels_unmatched"), 507),
    **dict.fromkeys(("no_gpu_nodes", "no_nodes", "no_schedulable_nodes"), 507),
    **dict.fromkeys(("rate_limited", "worker_unavailable"), 409),
    **dict.fromkeys(("claim_conflict", "claim_not_ready"), 503),
}
KEPT_FIELDS: Final = ("code", "stage", "transient", "instance_uuid", "decision_id", "incident")
USER_AGENT: Final = "Shaken Fist/"
WRONG_URL: Final = f"this is fleet's own API; for the Shaken Fist client, add {PREFIX} to SHAKENFIST_API_URL"


@dataclass
class ShakenFistErrors:
    """Middleware. As the outermost one, it also translates the refusals of the others, and metrics see fleet's own."""

    app: ASGIApp

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        path = scope["path"] if scope["type"] == "http" else ""
        if path == PREFIX or path.startswith(f"{PREFIX}/"):
            await self.app(scope, receive, _translating(send, is_login=path == f"{PREFIX}/auth"))
        elif path == "/auth" and USER_AGENT in Headers(scope=scope).get("user-agent", ""):
            await problem("invalid_request", WRONG_URL)(scope, receive, send)  # it would crash on fleet's answer
        else:
            await self.app(scope, receive, send)


def _translating(send: Send, *, is_login: bool) -> Send:
    start: Message | None = None

    async def translating_send(message: Message) -> None:
        nonlocal start
        if message["type"] == "http.response.start" and Headers(scope=message).get("content-type") == MEDIA_TYPE:
            start = message  # held back until the new status and length are known
            return
        if start is not None:
            document = json.loads(message["body"])
            status = document["status"] if is_login else status_of(document["code"], document["status"])
            kept = {name: document[name] for name in KEPT_FIELDS if name in document}
            body = json_bytes({"error": _text_of(document), "status": status, **kept})
            start["status"] = status
            MutableHeaders(scope=start).update({"content-type": "application/json", "content-length": str(len(body))})
            await send(start)
            message = {**message, "body": body}
        await send(message)

    return translating_send


def status_of(code: str, status: int) -> int:
    if status in PRINTED:
        return status
    return STATUS_OF_CODE.get(code, 400 if status < 500 else 500)


def _text_of(document: Mapping[str, Any]) -> str:
    """The client prints one field, so that field has the remedies too."""
    lines = [document["detail"]]
    if document["code"] == "ambiguous_name":
        lines += [f"{instance['uuid']} in namespace {instance['namespace']}" for instance in document["instances"]]
    for remedy in document.get("remedies") or ():
        lines.append(remedy["text"] + (" (needs the admin)" if remedy["by"] == "operator" else ""))
    if document["code"] == "constraints_broken":
        lines.append("--force is an option of `fleet instance update`.")
    return "\n".join(lines)

"""RFC 9457 problem documents. Only this module maps error codes to HTTP statuses. Codes are never renamed."""

import json
from collections.abc import Mapping
from typing import Any, Final

from fastapi import Request
from fastapi.exceptions import RequestValidationError
from pydantic import BaseModel, Field
from starlette.exceptions import HTTPException
from starlette.responses import Response
from starlette.routing import Match
from starlette.types import Receive, Scope, Send

from fleet.model.body_problems import field_of, sentence_of, with_joined_choices
from fleet.model.errors import FleetError, RequestInProgress
from fleet.model.spelling import did_you_mean
from fleet.placement.stage import strategy_problems
from fleet.telemetry import get_logger

MEDIA_TYPE: Final = "application/problem+json"
CODE_IN_SCOPE: Final = "fleet.problem"

CODES: Final[Mapping[str, tuple[int, str]]] = {
    "invalid_request": (400, "Invalid request"),
    "not_supported": (400, "Not supported"),  # only under /sf
    "unauthenticated": (401, "Not authenticated"),
    "forbidden": (403, "Not allowed"),
    "quota_exceeded": (403, "The namespace's quota is exceeded"),
    "claim_exceeded": (403, "The namespace's claim is exceeded"),
    "not_found": (404, "Not found"),
    "node_not_found": (404, "No such node"),
    "unknown_image": (404, "No such image"),
    "method_not_allowed": (405, "Method not allowed"),
    "request_timeout": (408, "The request was not sent in time"),
    "conflict": (409, "The object's state forbids it"),
    "lease_lost": (409, "The worker has lost its lease"),
    "other_release": (409, "The node runs another release"),
    "ambiguous_name": (409, "Several instances have that name"),
    "name_taken": (409, "The namespace has an instance of that name"),
    "address_taken": (409, "Another instance has that address"),
    "instance_protected": (409, "The instance is protected"),
    "constraints_broken": (409, "The update would break a constraint"),
    "changed_meanwhile": (409, "A value is no longer the expected one"),
    "affinity_unsatisfiable": (409, "A required tag cannot be satisfied"),
    "claim_exists": (409, "The namespace has an active claim"),
    "claim_below_usage": (409, "The limit is below the claim's usage"),
    "claim_not_active": (409, "The claim is not active"),
    "body_too_large": (413, "The body is too large"),
    "idempotency_mismatch": (422, "The idempotency key belongs to another request"),
    "rate_limited": (429, "Too many requests"),
    "headers_too_large": (431, "The headers are too large"),
    "internal_error": (500, "Internal error"),
    "broken_promise": (500, "Internal error"),
    "claim_delete_failed": (500, "The claim could not be deleted"),
    "placement_busy": (503, "Candidates are busy"),
    "affinity_unsatisfied": (503, "Enforced rules leave no node"),
    "pin_ineligible": (503, "The pinned node does not qualify"),
    "labels_unmatched": (503, "No node has the labels"),
    "no_gpu_nodes": (503, "No node serves GPUs"),
    "no_nodes": (503, "No node is registered"),
    "no_schedulable_nodes": (503, "No node takes instances now"),
    "claim_not_ready": (503, "Claims are not ready"),
    "claim_conflict": (503, "The claim is being changed"),
    "strategy_unavailable": (503, "The cluster's strategy is not installed"),
    "overloaded": (503, "The API is overloaded"),
    "database_unavailable": (503, "The ledger does not answer"),
    "queue_unavailable": (503, "The queue does not answer"),
    "worker_unavailable": (503, "The node's worker does not answer"),
    "provider_unavailable": (503, "The identity provider does not answer"),
    "out_of_capacity": (507, "Out of capacity"),
    "range_full": (507, "The network has no free address"),
    "claim_capacity": (507, "The cluster lacks capacity for the claim"),
}
RETRY_AFTER_SECONDS: Final[Mapping[str, int]] = {
    "placement_busy": 1,
    "claim_not_ready": 1,
    "claim_conflict": 1,
    "overloaded": 2,
    "database_unavailable": 1,
    "queue_unavailable": 1,
    "worker_unavailable": 5,
}
TRANSIENT_CAPACITY_SECONDS: Final = 15
DETAIL_CHARACTERS_MAX: Final = 4000
PROBLEMS_MAX: Final = 100

_log = get_logger(__name__)


class FieldProblem(BaseModel):
    field: str
    message: str


class RemedyAnswer(BaseModel):
    """A change that would make a refused request fit on `nodes` nodes. `node` would rank first (null: a new node).

    A change to the request has `field`, `from` and `to`. A change to the fleet has `action` and its target.
    """

    change: list[dict[str, Any]]
    text: str
    advice: str = Field(description="`text` without the node that would then fit")
    node: str | None
    nodes: int
    by: str = Field(description="What can make the change: caller, operator or time")


class BriefAnswer(BaseModel):
    """Why the stages have left no node, in sentences for people."""

    cause: str = Field(description="What is short, and on how many nodes")
    closest: str | None = Field(description="How near the best node came; null if none did, or nodes are hidden")


class ChangeAnswer(BaseModel):
    """A value that the request would have replaced, and that is not the one in its `expected`."""

    path: list[str] = Field(description="The field, and the keys inside it")
    expected: Any
    present: Any


class Problem(BaseModel, extra="allow", defer_build=True):
    """An RFC 9457 problem document. Some codes add further fields."""

    type: str
    title: str
    status: int
    detail: str
    code: str = Field(json_schema_extra={"enum": [*sorted(CODES)]})
    errors: list[FieldProblem] | None = None
    missing: str | None = Field(None, description="With `not_found`: the kind of object, such as `namespace`")
    nearest: list[str] | None = Field(None, description="With an unknown name: similar ones; `detail` ends with them")
    deleted_uuid: str | None = Field(None, description="With an unknown name: the deleted instance that had it last")
    budget: str | None = Field(None, description="With `rate_limited` after failed authentications: which limit")
    permission: str | None = Field(None, description="With `forbidden`: the permission that the caller lacks")
    read_only: bool | None = Field(None, description="With `forbidden`: true if a read-only key is the reason")
    remedies: list[RemedyAnswer] | None = None
    brief: BriefAnswer | None = None
    changes: list[ChangeAnswer] | None = Field(None, description="With `changed_meanwhile`")


class BodyProblem(HTTPException):
    """An unreadable body. FastAPI would replace any other exception type with a generic error."""

    def __init__(self, message: str, field: str = "body", code: str = "invalid_request") -> None:
        super().__init__(CODES[code][0], detail=f"{field}: {message}")
        self.code = code
        self.errors = [{"field": field, "message": message}]


class ProblemResponse(Response):
    """Leaves its code in the request's scope for the middleware."""

    media_type = MEDIA_TYPE
    code: str

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        scope[CODE_IN_SCOPE] = self.code
        await super().__call__(scope, receive, send)


def problem(code: str, detail: str, *, headers: Mapping[str, str] | None = None, **extra: Any) -> Response:
    status, title = CODES[code]
    document = {
        "type": f"urn:fleet:problem:{code}",
        "title": title,
        "status": status,
        "detail": detail[:DETAIL_CHARACTERS_MAX] + did_you_mean(extra.get("nearest") or ()),
        "code": code,
        **{name: value for name, value in extra.items() if value is not None},
    }
    response = ProblemResponse(json.dumps(document, default=float, separators=(",", ":")), status, headers)
    response.code = code
    if code == "unauthenticated":
        response.headers["WWW-Authenticate"] = "Bearer"
    elif code == "out_of_capacity" and extra.get("transient"):
        response.headers["Retry-After"] = str(TRANSIENT_CAPACITY_SECONDS)
    elif seconds := extra.get("retry_after_seconds", RETRY_AFTER_SECONDS.get(code)):
        response.headers["Retry-After"] = str(seconds)
    return response


def errors(*statuses: int) -> dict[int | str, dict[str, Any]]:
    """Describe a route's error responses for the OpenAPI document."""
    return {
        status: {
            "description": "; ".join(title for known, title in CODES.values() if known == status),
            "content": {MEDIA_TYPE: {"schema": {"$ref": "#/components/schemas/Problem"}}},
        }
        for status in statuses
    }


def of_error(error: FleetError) -> Response:
    code = error.code if error.code in CODES else "internal_error"
    if CODES[code][0] == 500:
        _log.error("api.promise_broken", code=error.code, detail=error.detail)
    if error.public_message != error.detail:
        _log.warning("api.unavailable", code=error.code, reason=error.detail)
    headers = {"Retry-After": "1"} if isinstance(error, RequestInProgress) else None
    return problem(code, error.public_message, headers=headers, **error.extra)


async def on_fleet_error(_request: Request, error: FleetError) -> Response:
    return of_error(error)


async def on_validation_error(_request: Request, error: RequestValidationError) -> Response:
    """Report the problems of body, path, query and headers together."""
    found: list[Mapping[str, str]] = []
    for item in with_joined_choices(error.errors()[:PROBLEMS_MAX]):
        part, *path = item["loc"]
        field = field_of(path) or part
        message = sentence_of(item)
        if item["type"] == "json_invalid":
            field = "body"
            message = f"not valid JSON at character {path[0]}: {item['ctx']['error']}"
        elif part == "body" and not path and item["type"] in {"model_attributes_type", "dict_type", "missing"}:
            message = "must be a JSON object, sent with Content-Type: application/json"
        found.append({"field": field, "message": message})
    found += strategy_problems(error.body, found)
    return problem("invalid_request", "; ".join(f"{item['field']}: {item['message']}" for item in found), errors=found)


async def on_http_error(request: Request, error: HTTPException) -> Response:
    if isinstance(error, BodyProblem):
        return problem(error.code, error.detail, errors=error.errors)
    if error.status_code == 404:
        return problem("not_found", "no such path", missing="path")
    if error.status_code == 405:
        # Starlette's own Allow header has the methods of the first matching route only.
        routes = [route for route in request.app.routes if route.matches(request.scope)[0] is Match.PARTIAL]
        allowed = ", ".join(sorted({method for route in routes for method in route.methods}))
        return problem("method_not_allowed", "this path does not support that method", headers={"Allow": allowed})
    return problem("invalid_request" if error.status_code < 500 else "internal_error", error.detail)

"""`/sf/auth/namespaces/{namespace}/claims`: fleet's own routes, with times in seconds since 1970. Admin only."""

from collections.abc import Iterator
from datetime import datetime
from typing import Any, Final

from fastapi import Request
from starlette.responses import Response

from fleet.api.access import needs
from fleet.api.dependencies import CallerDep, ContextDep, RetryKeyDep
from fleet.api.routers import claims as own
from fleet.api.routers.claims import ClaimAnswer, ClaimBody, ClaimFields
from fleet.api.routing import make_router
from fleet.api.schemas import json_response
from fleet.api.shakenfist import PREFIX
from fleet.api.shakenfist.lists import PAGE, in_pages, whole_list
from fleet.ledger.claims.claim_views import NEVER_US, ClaimView
from fleet.model.access.permissions import Permission
from fleet.services.access import claims

router = make_router("shakenfist", PREFIX + "/auth/namespaces/{namespace}/claims")
TIMES: Final = ("expires_at", "created_at", "updated_at", "namespace_deleted_at")


def _document(claim: ClaimAnswer) -> dict[str, Any]:
    document = claim.model_dump(mode="json")
    document |= {name: datetime.fromisoformat(document[name]).timestamp() for name in TIMES if document[name]}
    if document["expires_at"] is None:  # clients subtract the time from it
        document["expires_at"] = NEVER_US / 1e6
    return document


@router.get("")
@needs(Permission.READ_CLUSTER)
async def list_claims(request: Request, ctx: ContextDep, caller: CallerDep, namespace: str) -> Response:
    def read_after(last: ClaimView | None) -> list[ClaimView]:
        return claims.listing(ctx.database, caller, namespace, PAGE, (last.created_at_us, last.uuid) if last else None)

    def read() -> Iterator[dict[str, Any]]:
        return (_document(ClaimAnswer.of(claim)) for claim in in_pages(read_after))

    return await whole_list(request, caller, read, "fleet claim list")


@router.post("")
@needs(Permission.MANAGE_CLUSTER)
def create_claim(
    ctx: ContextDep, caller: CallerDep, namespace: str, body: ClaimBody, retry_key: RetryKeyDep
) -> Response:
    return json_response(_document(own.create_claim(ctx, caller, namespace, body, retry_key, Response())))


@router.get("/{uuid}")
@needs(Permission.READ_CLUSTER)
def show_claim(ctx: ContextDep, caller: CallerDep, namespace: str, uuid: str) -> Response:
    return json_response(_document(own.show_claim(ctx, caller, namespace, uuid)))


@router.put("/{uuid}")
@needs(Permission.MANAGE_CLUSTER)
def update_claim(ctx: ContextDep, caller: CallerDep, namespace: str, uuid: str, body: ClaimFields) -> Response:
    return json_response(_document(own.update_claim(ctx, caller, namespace, uuid, body)))


@router.delete("/{uuid}")
@needs(Permission.MANAGE_CLUSTER)
def delete_claim(ctx: ContextDep, caller: CallerDep, namespace: str, uuid: str) -> Response:
    return json_response(_document(own.delete_claim(ctx, caller, namespace, uuid)))

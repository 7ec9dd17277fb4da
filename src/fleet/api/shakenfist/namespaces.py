"""`/sf/auth`: login, namespaces and their keys."""

from collections.abc import Iterator
from typing import Any

from anyio.to_thread import run_sync
from fastapi import Request
from pydantic import Field
from starlette.responses import Response

from fleet.api.access import needs
from fleet.api.dependencies import AuthenticatorDep, CallerDep, ContextDep, RetryKeyDep
from fleet.api.routers import namespaces as own
from fleet.api.routers.namespaces import KeyRingDep, LoginBody
from fleet.api.routing import make_router
from fleet.api.schemas import NO_STORE, json_response
from fleet.api.shakenfist import PREFIX
from fleet.api.shakenfist.lists import ITEMS_MAX, PAGE, in_pages, too_long, whole_list
from fleet.ledger.records.access.namespaces import NamespaceView
from fleet.model.access.permissions import Permission
from fleet.model.access.rights import Role
from fleet.model.access.rights_body import RightsBody, RoleName
from fleet.model.body_problems import StrictModel
from fleet.model.request import Name
from fleet.names import SYSTEM
from fleet.services.access import namespaces
from fleet.services.access.key_ring import KeyRing

router = make_router("shakenfist", f"{PREFIX}/auth")


class NamespaceBody(StrictModel):
    namespace: Name


class KeyBody(StrictModel):
    key_name: Name
    key: str = Field(repr=False)


class NewKeyBody(KeyBody, RightsBody):
    role: RoleName = Role.OWNER


def _document(namespace: NamespaceView) -> dict[str, Any]:
    state = "created" if namespace.deleted_at_us is None else "deleted"
    return {"name": namespace.name, "state": state, "trust": {"full": [SYSTEM]}, "metadata": {}}


def _key_names(keys: KeyRing) -> list[str]:
    found = keys.listing(ITEMS_MAX + 1, "")
    if len(found) > ITEMS_MAX:
        raise too_long("fleet key list")
    return [key.name for key in found]


@router.post("")
@needs(Permission.PUBLIC)
async def login(request: Request, auth: AuthenticatorDep, body: LoginBody) -> Response:
    answer = await own.login(request, auth, body, Response())
    content = {"access_token": answer.token, "token_type": "Bearer", "expires_in": answer.expires_in}
    return json_response(content, headers=NO_STORE)


@router.get("/namespaces")
@needs(Permission.READ_NAMESPACE)
async def list_namespaces(request: Request, ctx: ContextDep, caller: CallerDep) -> Response:
    def read_after(last: NamespaceView | None) -> list[NamespaceView]:
        return namespaces.listing(ctx.database, caller, PAGE, last.name if last else "")

    def read() -> Iterator[dict[str, Any]]:
        return map(_document, in_pages(read_after))

    return await whole_list(request, caller, read, "fleet namespace list")


@router.post("/namespaces")
@needs(Permission.MANAGE_CLUSTER)
def create_namespace(ctx: ContextDep, caller: CallerDep, body: NamespaceBody, retry_key: RetryKeyDep) -> Response:
    created = namespaces.create(ctx.database, caller, body.namespace, retry_key)
    return json_response(_document(created) | {"keys": []})


@router.get("/namespaces/{namespace}")
@needs(Permission.READ_NAMESPACE)
def show_namespace(ctx: ContextDep, caller: CallerDep, keys: KeyRingDep, namespace: Name) -> Response:
    """The admin also reads a deleted one: the client's Ansible module waits for that state."""
    found = namespaces.get(ctx.database, caller, namespace, deleted=caller.may(Permission.READ_CLUSTER))
    return json_response(_document(found) | {"keys": _key_names(keys) if found.deleted_at_us is None else []})


@router.delete("/namespaces/{namespace}")
@needs(Permission.MANAGE_CLUSTER)
async def delete_namespace(ctx: ContextDep, auth: AuthenticatorDep, caller: CallerDep, namespace: Name) -> Response:
    await own.delete_namespace(ctx, auth, caller, namespace)
    return json_response(None)


@router.get("/namespaces/{namespace}/keys")
@needs(Permission.READ_NAMESPACE)
def list_keys(keys: KeyRingDep) -> Response:
    return json_response(_key_names(keys))


@router.post("/namespaces/{namespace}/keys")
@needs(Permission.MANAGE_KEYS)
def add_key(keys: KeyRingDep, body: NewKeyBody) -> Response:
    """It takes no `Idempotency-Key`, because that stores a fast hash of the body."""
    keys.create_chosen(body.key_name, body.key, rights=body.rights)
    return json_response(body.key_name)


@router.put("/namespaces/{namespace}/keys")
@needs(Permission.MANAGE_KEYS)
async def update_key(auth: AuthenticatorDep, keys: KeyRingDep, body: KeyBody) -> Response:
    async with own.revoking(auth):
        await run_sync(keys.rotate_to_chosen, body.key_name, body.key)
    return json_response(body.key_name)


@router.delete("/namespaces/{namespace}/keys/{name}")
@needs(Permission.MANAGE_KEYS)
async def delete_key(auth: AuthenticatorDep, keys: KeyRingDep, name: Name) -> Response:
    await own.delete_key(auth, keys, name)
    return json_response(None)

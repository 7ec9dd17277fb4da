"""`/auth`: login, namespaces and keys."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, nullcontext
from functools import partial
from typing import Annotated, Any, Final, Literal

from anyio import CapacityLimiter, sleep
from anyio.to_thread import run_sync
from fastapi import Depends, Query, Request
from pydantic import Field, ValidationInfo, field_validator, model_validator
from starlette.responses import Response

from fleet.api.access import needs
from fleet.api.dependencies import AuthenticatorDep, CallerDep, ContextDep, RetryKeyDep, client_address
from fleet.api.descendants_answer import DescendantsAnswer, WithDescendants
from fleet.api.dry_run import takes_dry_run
from fleet.api.expected_body import NOTHING_EXPECTED, ExpectedBody
from fleet.api.paging import Page, PagingQuery
from fleet.api.problems import errors
from fleet.api.routers.events import EventAnswer, EventQuery
from fleet.api.routing import make_router
from fleet.api.schemas import NO_STORE, Lifetime, ResponseModel, Timestamp, json_response, source
from fleet.model.access.permissions import Permission
from fleet.model.access.rights import Role
from fleet.model.access.rights_body import RightsBody, RoleName
from fleet.model.body_problems import StrictModel
from fleet.model.capacity.resources import Amounts
from fleet.model.errors import NotFound
from fleet.model.request import Name
from fleet.release import RELEASE
from fleet.services.access import claims, namespaces
from fleet.services.access.authentication import REVOCATION_SECONDS, Authenticator
from fleet.services.access.key_ring import KeyRing
from fleet.services.access.unused_tags import tag_warnings

router = make_router("namespaces", "/auth")
GRACE_SECONDS_MAX: Final = 30 * 86_400
_logins: Final = CapacityLimiter(2)  # hashing is slow; with separate threads a flood of logins delays no create


class LoginBody(StrictModel):
    namespace: str = Field(min_length=1, max_length=63)
    key: str = Field(min_length=1, max_length=255)


class NamespaceBody(StrictModel):
    name: Name


class KeyBody(RightsBody):
    name: Name
    role: RoleName = Role.OWNER
    expires_in_seconds: Lifetime | None = None
    read_only: bool | None = Field(None, description="true is the same as the role `viewer`")

    @model_validator(mode="before")
    @classmethod
    def _read_only_is_viewer(cls, body: Any) -> Any:
        is_read_only = isinstance(body, dict) and body.get("read_only") is True
        return {"role": Role.VIEWER, **body} if is_read_only else body

    @field_validator("read_only")
    @classmethod
    def _agree_with_role(cls, read_only: bool | None, checked: ValidationInfo) -> bool | None:  # noqa: FBT001 - by pydantic
        role = checked.data.get("role")
        if role is not None and read_only not in {None, role is Role.VIEWER}:
            raise ValueError(f"contradicts the role {role}; give only the role")
        return read_only


class RotateBody(StrictModel):
    grace_seconds: int = Field(0, ge=0, le=GRACE_SECONDS_MAX)
    expires_in_seconds: Lifetime | None = Field(None, description="Omitted: the previous lifetime; null: unlimited")


class TokenAnswer(ResponseModel):
    token: str
    expires_in: int = Field(description="seconds")
    read_only: bool = Field(description="Whether its key is read-only")
    release: str = Field(description="The API's version and ledger format. An older release refuses the token.")


class NamespaceAnswer(ResponseModel):
    """A namespace with its use. The limits and `claim_*` are null unless a claim covers it now."""

    name: str
    created_at: Timestamp
    limit_cpus: int | None = source("use.limits.cpus", None)
    limit_memory_mb: int | None = source("use.limits.memory_mb", None)
    limit_disk_gb: int | None = source("use.limits.disk_gb", None)
    used_cpus: int = source("use.used.cpus")
    used_memory_mb: int = source("use.used.memory_mb")
    used_disk_gb: int = source("use.used.disk_gb")
    limit_resources: dict[str, int] = source("use.limit_resources", description="of its claim")
    used_resources: dict[str, int] = source("use.used_resources", description="of those that have a limit")
    claim_enforcement: str | None = source("use.enforcement", description="`hard` refuses growth beyond the limits")
    claim_expires_at: Timestamp | None = source("use.expires_at", description="also null if it never expires")


class KeyAnswer(ResponseModel):
    namespace: str
    name: str
    created_at: Timestamp
    expires_at: Timestamp | None
    state: Literal["active", "expired", "suspended"] = Field(description="`suspended`: by a restore of the database")
    former_ends_at: Timestamp | None = Field(description="when the secret before the last rotation expires")
    role: Role
    tag: str | None = Field(description="`KEY` or `KEY=VALUE`: only the guests with this tag exist for the key")
    read_only: bool = Field(description="Whether its role is `viewer`")
    made_by: str | None = Field(description="who has created it, or last rotated it; null if that is not known")
    maker_deleted: bool = Field(description="Whether that key exists no more; another may have its name")


class NewKeyAnswer(KeyAnswer):
    key: str
    warnings: list[str] = Field(default_factory=list)


async def _key_ring(
    ctx: ContextDep, auth: AuthenticatorDep, caller: CallerDep, namespace: Name, response: Response
) -> KeyRing:
    response.headers.update(NO_STORE)
    return KeyRing(ctx.database, caller, namespace, auth.secret)


KeyRingDep = Annotated[KeyRing, Depends(_key_ring)]


@asynccontextmanager
async def revoking(auth: Authenticator) -> AsyncIterator[None]:
    """Delay the response until no process has a revoked key in its cache (docs/adr/0015)."""
    try:
        yield
    except NotFound:
        await sleep(REVOCATION_SECONDS)  # this may be the retry of a revocation whose response was lost
        raise
    auth.clear_cache()
    await run_sync(auth.after_revocation)
    await sleep(REVOCATION_SECONDS)


@router.post("", operation_id="login")
@needs(Permission.PUBLIC)
async def login(request: Request, auth: AuthenticatorDep, body: LoginBody, response: Response) -> TokenAnswer:
    """Exchange a namespace's key for a bearer token."""
    address = client_address(request)
    auth.failures.refuse_known(address, body.namespace)  # a blocked client must not queue for a thread
    response.headers.update(NO_STORE)
    token = await run_sync(auth.login, body.namespace, body.key, address, limiter=_logins)
    return TokenAnswer.of(token, read_only=token.rights.role is Role.VIEWER, release=RELEASE)


@router.get("/namespaces", operation_id="namespace_list")
@needs(Permission.READ_NAMESPACE)
def list_namespaces(ctx: ContextDep, caller: CallerDep, paging: PagingQuery) -> Page[NamespaceAnswer]:
    """List all namespaces for the admin, or else the caller's own.

    The use of one that has more than 100 instances and no claim may be a minute old.
    """
    found = namespaces.listing(ctx.database, caller, paging.limit + 1, paging.last_name())
    uses = claims.uses_of(ctx.database, caller, [view.name for view in found], exact=False)
    return paging.page(found, lambda view: NamespaceAnswer.of(view, use=uses[view.name]), lambda view: view.name)


@router.post("/namespaces", operation_id="namespace_create", status_code=201, responses=errors(409, 422))
@needs(Permission.MANAGE_CLUSTER)
@takes_dry_run
def create_namespace(
    ctx: ContextDep, caller: CallerDep, body: NamespaceBody, retry_key: RetryKeyDep, response: Response
) -> NamespaceAnswer:
    """Create a namespace. Admin only."""
    response.headers["Location"] = f"/auth/namespaces/{body.name}"
    created = namespaces.create(ctx.database, caller, body.name, retry_key)
    return NamespaceAnswer.of(created, use=claims.NamespaceUse(used=Amounts()))


@router.get("/namespaces/{namespace}", operation_id="namespace_show", responses=errors(404))
@needs(Permission.READ_NAMESPACE)
def show_namespace(ctx: ContextDep, caller: CallerDep, namespace: Name) -> NamespaceAnswer:
    """Show a namespace with its use and the limits of its claim. A tenant can read its own."""
    found = namespaces.get(ctx.database, caller, namespace)
    return NamespaceAnswer.of(found, use=claims.uses_of(ctx.database, caller, [namespace])[namespace])


@router.delete(
    "/namespaces/{namespace}",
    operation_id="namespace_delete",
    status_code=204,
    response_class=Response,
    responses=errors(404, 409),
)
@needs(Permission.MANAGE_CLUSTER)
@takes_dry_run
async def delete_namespace(ctx: ContextDep, auth: AuthenticatorDep, caller: CallerDep, namespace: Name) -> None:
    """Delete a namespace that has no instances. After the response, no process accepts its keys. Admin only."""
    async with nullcontext() if ctx.database.is_dry_run else revoking(auth):
        await run_sync(namespaces.delete, ctx.database, caller, namespace)


@router.get("/namespaces/{namespace}/keys", operation_id="key_list", responses=errors(404))
@needs(Permission.READ_NAMESPACE)
def list_keys(keys: KeyRingDep, paging: PagingQuery) -> Page[KeyAnswer]:
    """List a namespace's keys without their secrets."""
    return paging.page(keys.listing(paging.limit + 1, paging.last_name()), KeyAnswer.of, lambda view: view.name)


@router.post(
    "/namespaces/{namespace}/keys", operation_id="key_create", status_code=201, responses=errors(404, 409, 422)
)
@needs(Permission.MANAGE_KEYS)
@takes_dry_run
def create_key(keys: KeyRingDep, body: KeyBody, retry_key: RetryKeyDep) -> NewKeyAnswer:
    """Create a key. Only this response contains its secret. It expires no later than the caller's key."""
    warnings = tag_warnings(keys.db, keys.namespace, body.rights.tag)  # first: nothing may fail once the key exists
    view, key = keys.create(body.name, body.expires_in_seconds, retry_key, rights=body.rights)
    return NewKeyAnswer.of(view, key=key, warnings=warnings)


@router.delete(
    "/namespaces/{namespace}/keys/{name}",
    operation_id="key_delete",
    status_code=204,
    response_class=Response,
    responses={200: {"model": DescendantsAnswer, "description": "With `report`"}, **errors(404, 409)},
)
@needs(Permission.MANAGE_KEYS)
@takes_dry_run
async def delete_key(
    auth: AuthenticatorDep,
    keys: KeyRingDep,
    name: Name,
    body: ExpectedBody = NOTHING_EXPECTED,
    *,
    with_descendants: WithDescendants = False,
    report: Annotated[bool, Query(description="Answer 200, with the keys and node tokens that it has made")] = False,
) -> Response:
    """Delete a key. After the response, no process accepts the key or its tokens.

    `expected` may have its `created_at`, which a rotation renews. The warnings of a dry run name what the key has made.
    """
    async with nullcontext() if keys.db.is_dry_run else revoking(auth):
        made = await run_sync(partial(keys.delete, name, body.expected, with_descendants=with_descendants))
    if not (report or keys.db.is_dry_run):
        return Response(status_code=204)
    return json_response(DescendantsAnswer.of_found(made, with_descendants=with_descendants).model_dump())


@router.post(
    "/namespaces/{namespace}/keys/{name}/rotate",
    operation_id="key_rotate",
    status_code=201,
    responses=errors(404, 409, 422),
)
@needs(Permission.MANAGE_KEYS)
async def rotate_key(
    auth: AuthenticatorDep, keys: KeyRingDep, name: Name, body: RotateBody, retry_key: RetryKeyDep
) -> NewKeyAnswer:
    """Give a key a new secret, which expires no later than the caller's key. The old one ends after `grace_seconds`."""
    rotate = partial(keys.rotate, same_lifetime="expires_in_seconds" not in body.model_fields_set)
    async with nullcontext() if body.grace_seconds else revoking(auth):
        view, key = await run_sync(rotate, name, body.expires_in_seconds, body.grace_seconds, retry_key)
    if body.grace_seconds:
        await run_sync(auth.after_revocation)
    return NewKeyAnswer.of(view, key=key)


@router.get("/namespaces/{namespace}/events", operation_id="namespace_events", responses=errors(404))
@needs(Permission.READ_NAMESPACE)
def namespace_events(ctx: ContextDep, caller: CallerDep, namespace: Name, search: EventQuery) -> Page[EventAnswer]:
    """List a namespace's events. The admin can also read those of a deleted namespace."""
    namespaces.get(ctx.database, caller, namespace, deleted=caller.may(Permission.READ_CLUSTER))
    return search.stored(ctx, EventAnswer, object_type="namespace", object_id=namespace)

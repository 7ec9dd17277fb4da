"""What FastAPI injects into routes. The functions are async because a plain function would cost a thread switch."""

import contextlib
import hashlib
import hmac
import json
import re
from collections.abc import Callable, Mapping, Sequence
from ipaddress import ip_address, ip_network
from typing import Annotated, Any, Final
from uuid import UUID

from anyio.to_thread import run_sync
from fastapi import Depends, Header, Path, Query, Request
from fastapi.security import HTTPAuthorizationCredentials, HTTPBearer
from pydantic import Field, PlainValidator
from starlette.requests import HTTPConnection

from fleet.api import dry_run
from fleet.api.access import authorize
from fleet.ledger.records import instances, reached, short_ids
from fleet.model.access.permissions import Permission
from fleet.model.access.reach import Reach
from fleet.model.errors import AmbiguousName, DeletedInstance, NoSuch, Unauthenticated
from fleet.model.input_errors import invalid
from fleet.model.request import is_name
from fleet.model.spelling import nearest_but_siblings
from fleet.services.access.authentication import INVALID_TOKEN, Authenticator, Caller
from fleet.services.access.names import matches
from fleet.services.base.context import Context
from fleet.services.base.idempotency import RetryKey
from fleet.services.images import mirror

TOKEN_CHARACTERS_MAX: Final = 2000
SAME_NAME_SHOWN_MAX: Final = 10
NAMES_COMPARED_MAX: Final = 1000
NO_METRICS_TOKEN: Final = (
    "the metrics need the bearer token that METRICS_TOKEN sets on this control host, or an admin's from POST /auth"  # noqa: S105
)
_PRINTABLE: Final = re.compile(r"[\x20-\x7e]{1,255}")
_BEARER_DESCRIPTION: Final = "The token that `POST /auth` returns."
_KEY_DESCRIPTION: Final = "1-255 printable characters, kept for a day"
_bearer: Final = HTTPBearer(auto_error=False, description=_BEARER_DESCRIPTION)

BearerDep = Annotated[HTTPAuthorizationCredentials | None, Depends(_bearer)]
KeyHeader = Annotated[str | None, Header(description=_KEY_DESCRIPTION)]
KEY_PARAMETER: Final = {
    "name": "idempotency-key",
    "in": "header",
    "required": False,
    "description": _KEY_DESCRIPTION,
    "schema": {
        "anyOf": [{"type": "string"}, {"type": "null"}],
        "title": "Idempotency-Key",
        "description": _KEY_DESCRIPTION,
    },
}
"""`KeyHeader` in the OpenAPI document, for a route that reads the header itself."""


async def _context(request: Request) -> Any:
    return request.scope.get(dry_run.CONTEXT_IN_SCOPE) or request.app.state.context


async def _authenticator(request: Request) -> Any:
    return request.app.state.authenticator


def client_address(request: HTTPConnection) -> str:
    peer = "" if request.client is None else request.client.host
    proxies = request.app.state.context.settings.api_trusted_proxies
    return last_untrusted_hop(peer, request.headers.getlist("x-forwarded-for"), proxies)


def last_untrusted_hop(peer: str, forwarded: Sequence[str], proxies: Sequence[str]) -> str:
    """Read `X-Forwarded-For` from its end, which trusted proxies wrote. A client can forge the rest."""
    hops = [hop.strip() for line in forwarded for hop in line.split(",")]
    for hop in reversed(hops):
        try:
            address = ip_address(peer)
        except ValueError:
            break
        # A dual-stack socket reports an IPv4 peer as ::ffff:a.b.c.d.
        address = getattr(address, "ipv4_mapped", None) or address
        if not any(address in ip_network(proxy) for proxy in proxies):
            break
        # Some proxies add the port: 192.0.2.1:4711 or [2001:db8::1]:4711.
        if hop.startswith("["):
            peer = hop[1:].partition("]")[0]
        else:
            peer = hop.partition(":")[0] if hop.count(":") == 1 else hop
    return peer


async def authenticate(request: HTTPConnection, token: str | None) -> Caller:
    """Return the caller, who has the permission of the request's route."""
    if not token or len(token) > TOKEN_CHARACTERS_MAX:
        raise Unauthenticated(INVALID_TOKEN)
    auth: Authenticator = request.app.state.authenticator
    caller = auth.cached(token)
    if caller is None:
        caller = await request.app.state.token_checks.verify(auth, token, client_address(request))
    await authorize(request, caller)
    request.scope["caller"] = caller  # for TenantView
    return caller


class _Authentication(HTTPBearer):
    """Returns the caller. It is the security scheme itself, because FastAPI is slow to solve a nested dependency."""

    async def __call__(self, request: HTTPConnection) -> Caller:  # type: ignore[override]
        bearer = await super().__call__(request)
        return await authenticate(request, None if bearer is None else bearer.credentials)


caller_of: Final = _Authentication(scheme_name=_bearer.scheme_name, description=_BEARER_DESCRIPTION, auto_error=False)

ContextDep = Annotated[Context, Depends(_context)]
AuthenticatorDep = Annotated[Authenticator, Depends(_authenticator)]
CallerDep = Annotated[Caller, Depends(caller_of)]


async def _require_scraper(request: Request, ctx: ContextDep, bearer: BearerDep) -> None:
    """`METRICS_TOKEN` is checked without the database, because a scrape must report the database's outage."""
    given = "" if bearer is None else bearer.credentials
    metrics_token = ctx.settings.metrics_token
    if metrics_token and hmac.compare_digest(given.encode(), metrics_token.encode()):
        return
    try:
        await authenticate(request, given)
    except Unauthenticated:
        raise Unauthenticated(NO_METRICS_TOKEN) from None


async def _require_control_host(request: Request, auth: AuthenticatorDep, bearer: BearerDep) -> None:
    expected = mirror.token_for(auth.secret, request.path_params["sha256"])
    if bearer is None or not hmac.compare_digest(bearer.credentials.encode(), expected.encode()):
        raise Unauthenticated("this path is for control hosts, which must all have the same AUTH_SECRET")


_OTHER_CREDENTIALS: Final[Mapping[Permission, Callable[..., object] | None]] = {
    Permission.PUBLIC: None,
    Permission.READ_METRICS: _require_scraper,
    Permission.MIRROR_IMAGES: _require_control_host,
}


def check_of(permission: Permission) -> Callable[..., object] | None:
    """Return the dependency that refuses all who lack the permission."""
    return _OTHER_CREDENTIALS.get(permission, caller_of)


async def retry_key(request: Request, caller: CallerDep, idempotency_key: KeyHeader = None) -> RetryKey | None:
    """Return the `Idempotency-Key` with a digest of method, path and canonical body."""
    if idempotency_key is None:
        return None
    if not _PRINTABLE.fullmatch(idempotency_key):
        raise invalid("Idempotency-Key", "must be 1-255 printable ASCII characters")
    if caller.rights.tag is not None:  # a conflict would show which keys others have used
        idempotency_key = hashlib.sha256(json.dumps([str(caller.rights.tag), idempotency_key]).encode()).hexdigest()
    body = await request.json() if await request.body() else None
    text = json.dumps([caller.namespace, request.method, request.url.path, body], sort_keys=True)
    return RetryKey(namespace=caller.namespace, key=idempotency_key, digest=hashlib.sha256(text.encode()).hexdigest())


def uuid_or_name(value: Any) -> UUID | str:
    if isinstance(value, str):
        with contextlib.suppress(ValueError):
            return UUID(value)
        if is_name(value):
            return value
    raise ValueError("must be an instance's uuid or its name")


InstanceReference = Annotated[
    UUID | str,
    PlainValidator(uuid_or_name, json_schema_input_type=str),
    Field(description="the instance's uuid, its short id, or its name in the caller's own namespace"),
]


def resolve_instance(ctx: Context, caller: Caller, reference: UUID | str, namespace: str | None = None) -> str:
    """Look a name up among the caller's instances that are not deleted. A uuid is checked only against a tag.

    A text that is no name may be a short id. `namespace` narrows the admin's search.
    """
    db = ctx.database
    reach = caller.reach or Reach.of(namespace)
    if isinstance(reference, UUID):
        if caller.rights.tag is not None and not reached.has_instance(db, reach, str(reference)):
            raise NoSuch("instance")
        return str(reference)
    same = matches("instance", reach, lambda owner: instances.listing(db, owner, SAME_NAME_SHOWN_MAX, name=reference))
    if not same:
        deleted = instances.listing(db, reach, 1, name=reference, state="deleted")
        if deleted:
            raise DeletedInstance(deleted[0].uuid)
        uuid = short_ids.whole_id(db, "instance", reference, reach)
        if uuid is not None:
            return uuid
        names = instances.names(db, reach, NAMES_COMPARED_MAX)
        raise NoSuch("instance", nearest=nearest_but_siblings(reference, names))
    if len(same) > 1:
        listed = [{"uuid": one.uuid, "namespace": one.namespace, "state": one.state, "node": one.node} for one in same]
        raise AmbiguousName(f"several instances have the name {reference}: a uuid is needed", instances=listed)
    return same[0].uuid


def keeps_access(request: HTTPConnection, caller: Caller, token: str, instance_uuid: str) -> bool:
    """Whether a console, a screen or a typing may go on. It asks the database."""
    state = request.app.state
    if not state.authenticator.key_is_valid(token):
        return False
    return caller.rights.tag is None or reached.has_instance(state.context.database, caller.reach, instance_uuid)


async def _instance_in_path(ctx: ContextDep, caller: CallerDep, uuid: Annotated[InstanceReference, Path()]) -> str:
    if isinstance(uuid, UUID) and caller.rights.tag is None:  # saves the thread
        return str(uuid)
    return await run_sync(resolve_instance, ctx, caller, uuid)


async def _instance_in_query(
    ctx: ContextDep, caller: CallerDep, instance: Annotated[InstanceReference | None, Query()] = None
) -> str | None:
    return None if instance is None else await run_sync(resolve_instance, ctx, caller, instance)


RetryKeyDep = Annotated[RetryKey | None, Depends(retry_key)]
InstancePath = Annotated[str, Depends(_instance_in_path)]
InstanceQuery = Annotated[str | None, Depends(_instance_in_query)]

"""`/auth/identity-provider`: the OpenID Connect provider through which people sign in."""

from contextlib import nullcontext
from functools import partial
from typing import Annotated, Any, Final
from urllib.parse import urlsplit

from anyio import CapacityLimiter
from anyio.to_thread import run_sync
from pydantic import AfterValidator, Field

from fleet.api.access import needs
from fleet.api.dependencies import AuthenticatorDep, CallerDep, ContextDep
from fleet.api.dry_run import takes_dry_run
from fleet.api.expected_body import NOTHING_EXPECTED, ExpectedBody
from fleet.api.problems import errors
from fleet.api.routers.grants import ProviderName
from fleet.api.routers.namespaces import revoking
from fleet.api.routing import make_router
from fleet.api.schemas import ResponseModel, Timestamp
from fleet.ledger.records.access import providers
from fleet.ledger.records.access.providers import StoredProvider
from fleet.model.access.permissions import Permission
from fleet.model.body_problems import StrictModel
from fleet.model.errors import NoSuch
from fleet.model.expected_values import Expected
from fleet.services.access.provider_setup import set_provider

router = make_router("people", "/auth/identity-provider")
_discoveries: Final = CapacityLimiter(2)  # a silent provider must not take the threads of other requests


def _address(text: str) -> str:
    parts = urlsplit(text)
    if parts.scheme not in {"https", "http"} or not parts.hostname or parts.port == 0:
        raise ValueError("must be an address such as https://host.example.org")
    if "@" in parts.netloc or any(character in text for character in "?# \\"):
        raise ValueError("must have no user, query, fragment or space")
    return text


def _origin(text: str) -> str:
    if urlsplit(text).path.strip("/"):
        raise ValueError("must have no path; fleet adds that of its sign-in page")
    return text.rstrip("/")


def _without_private_key(text: str) -> str:
    if "PRIVATE KEY" in text:
        raise ValueError("holds a private key; give only the certificate")
    return text


def _scope(text: str) -> str:
    if not text.isascii() or any(character in text for character in ' ,"\\'):
        raise ValueError("must be one word; name each scope by itself")
    return text


Address = Annotated[ProviderName, AfterValidator(_address)]
Certificate = Annotated[str, Field(min_length=1, max_length=16_000), AfterValidator(_without_private_key)]
Scopes = Annotated[list[Annotated[ProviderName, AfterValidator(_scope)]], Field(min_length=1, max_length=32)]


class ProviderBody(StrictModel):
    """A field that is left out keeps its value. Another issuer inherits only `url`, and another client no secret."""

    issuer: Address = Field("", description="Exactly as the provider's tokens name it")
    client_id: ProviderName = ""
    client_secret: Annotated[str, Field(min_length=1, max_length=4096)] | None = Field(
        None, repr=False, description="Never returned. null: a public client"
    )
    url: Annotated[Address, AfterValidator(_origin)] = Field("", description="At which browsers reach fleet")
    scopes: Scopes | None = Field(None, description="null: the useful ones that the provider offers")
    groups_claim: ProviderName = "groups"
    ca_certificate: Certificate | None = Field(None, description="In PEM. null: the authorities of the control hosts")
    expected: Expected = Field(default_factory=dict)

    @property
    def changes(self) -> dict[str, Any]:
        given = self.model_dump(exclude_unset=True, exclude={"expected"})
        return given | {"scopes": tuple(self.scopes)} if self.scopes else given


class ProviderAnswer(ResponseModel):
    issuer: str
    client_id: str
    has_client_secret: bool
    url: str
    redirect_uri: str = Field(description="To register at the provider")
    scopes: list[str] | None
    groups_claim: str
    ca_certificate: str | None
    updated_at: Timestamp
    warnings: list[str] = Field(description="Only after a change")


def _answer(provider: StoredProvider, warnings: list[str]) -> ProviderAnswer:
    has_secret = provider.settings.client_secret is not None
    return ProviderAnswer.of(
        provider.settings, has_client_secret=has_secret, updated_at=provider.updated_at_us, warnings=warnings
    )


@router.get("", operation_id="identity_provider_show", responses=errors(404))
@needs(Permission.READ_CLUSTER)
def show_provider(ctx: ContextDep) -> ProviderAnswer:
    """Show the identity provider, without its client secret."""
    provider = providers.get(ctx.database)
    if provider is None:
        raise NoSuch("identity_provider")
    return _answer(provider, [])


@router.patch("", operation_id="identity_provider_set", responses=errors(409, 422))
@needs(Permission.MANAGE_CLUSTER)
@takes_dry_run
async def change_provider(
    ctx: ContextDep, auth: AuthenticatorDep, caller: CallerDep, body: ProviderBody
) -> ProviderAnswer:
    """Name the identity provider, or change its settings. The provider must name this issuer, and accept the client.

    A new provider needs `issuer`, `client_id` and `url`. Another issuer, client or groups claim ends all sessions.
    """
    change = partial(set_provider, ctx.database, body.changes, body.expected, by=caller.by)
    async with nullcontext() if ctx.database.is_dry_run else revoking(auth):
        outcome = await run_sync(change, limiter=_discoveries)
    return _answer(outcome.provider, outcome.warnings)


@router.delete("", operation_id="identity_provider_remove", responses=errors(404, 409))
@needs(Permission.MANAGE_CLUSTER)
@takes_dry_run
async def remove_provider(
    ctx: ContextDep, auth: AuthenticatorDep, caller: CallerDep, body: ExpectedBody = NOTHING_EXPECTED
) -> ProviderAnswer:
    """Remove the identity provider, and end all sessions. Its grants become inactive. Returns it as it was."""
    async with nullcontext() if ctx.database.is_dry_run else revoking(auth):
        removed = await run_sync(partial(providers.remove, ctx.database, expected=body.expected, by=caller.by))
        if removed is None:
            raise NoSuch("identity_provider")
    kept = "the keys that people have made keep working; `fleet grant delete --with-descendants` ends them"
    return _answer(removed, ["this ends the sessions of all people, and their grants become inactive", kept])

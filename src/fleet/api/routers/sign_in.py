"""`/auth`: how people sign in, and how any token is signed out. These routes take no valid token."""

from collections.abc import Callable
from functools import partial
from typing import Annotated, Final, TypeVar
from urllib.parse import urlsplit

from anyio import CapacityLimiter, sleep
from anyio.to_thread import run_sync
from fastapi import Depends, Request
from pydantic import Field
from starlette.responses import Response

from fleet.api.access import needs
from fleet.api.dependencies import AuthenticatorDep, BearerDep, ContextDep, client_address
from fleet.api.overload import release_place
from fleet.api.problems import errors
from fleet.api.routers.namespaces import TokenAnswer
from fleet.api.routing import make_router
from fleet.api.schemas import NO_STORE, ResponseModel, source
from fleet.ledger.records.access import providers
from fleet.model.access.permissions import Permission
from fleet.model.access.rights import Role
from fleet.model.body_problems import StrictModel
from fleet.model.errors import ProviderUnavailable
from fleet.model.request import Name
from fleet.release import RELEASE
from fleet.services.access import sign_in
from fleet.services.access.authentication import REVOCATION_SECONDS, Authenticator

T = TypeVar("T")

PROVIDER_THREADS: Final = 8
PROVIDER_WAITERS_MAX: Final = 32
# Threads of their own, so that neither a slow provider nor a flood delays a create or the login of a key.
_provider_threads: Final = CapacityLimiter(PROVIDER_THREADS)
_ledger_threads: Final = CapacityLimiter(2)

router = make_router("namespaces", "/auth")
Secret = Annotated[str, Field(min_length=1, max_length=255, description="The secret of a person's session")]


class SignInBeginBody(StrictModel):
    terminal_challenge: str | None = Field(
        None, pattern="^[0-9a-f]{64}$", description="For `fleet login`: the SHA-256 of the terminal's verifier"
    )


class SignInFinishBody(StrictModel):
    flow: str = Field(max_length=1024, description="From the beginning of this sign-in")
    state: str = Field(max_length=255, description="From the provider's redirect, like `code`")
    code: str = Field(min_length=1, max_length=4096)


class SessionBody(StrictModel):
    secret: Secret


class SessionTokenBody(SessionBody):
    grant: str | None = Field(None, max_length=36, description="The id of one of the session's grants")
    namespace: Name | None = Field(None, description="Without `grant`: take the highest role in this namespace")


class LogoutBody(StrictModel):
    secret: Secret | None = None


class SignInAnswer(ResponseModel):
    page: str | None = Field(description="Where a browser signs in; null if no identity provider is set")
    provider: str | None = Field(description="The provider's host")


class BegunAnswer(ResponseModel):
    authorization_url: str
    flow: str = Field(description="Keep it secret, in the browser that visits the URL")


class FinishedAnswer(ResponseModel):
    person: str
    secret: str | None = Field(description="The session's secret; null for a terminal")
    terminal_code: str | None = Field(description="For a terminal, whose secret is then VERIFIER.CODE")


class ChoiceAnswer(ResponseModel):
    id: str
    namespace: str
    role: Role = source("rights.role")
    tag: str | None = source("rights.tag_text")


class SessionAnswer(ResponseModel):
    person: str
    grants: list[ChoiceAnswer] = Field(description="Those to choose from")


async def _no_store(response: Response) -> None:
    response.headers.update(NO_STORE)


_NOT_STORED: Final = [Depends(_no_store)]


async def _with_provider(request: Request, auth: Authenticator, work: Callable[[], T]) -> T:
    await run_sync(auth.failures.count_request, "sign_in_steps", client_address(request), limiter=_ledger_threads)
    if _provider_threads.statistics().tasks_waiting >= PROVIDER_WAITERS_MAX:
        raise ProviderUnavailable("too many sign-ins wait for the identity provider; try again in a minute")
    release_place(request.scope)  # which the logins of keys need
    return await run_sync(work, limiter=_provider_threads)


@router.get("/sign-in", operation_id="sign_in_show", dependencies=_NOT_STORED)
@needs(Permission.PUBLIC)
async def show_sign_in(request: Request, ctx: ContextDep, auth: AuthenticatorDep) -> SignInAnswer:
    """Say whether people can sign in, and where."""
    await run_sync(auth.failures.count_request, "sign_in_pages", client_address(request), limiter=_ledger_threads)
    provider = await run_sync(providers.get, ctx.database, limiter=_ledger_threads)
    if provider is None:
        return SignInAnswer(page=None, provider=None)
    return SignInAnswer(page=provider.settings.redirect_uri, provider=urlsplit(provider.settings.issuer).hostname)


@router.post("/sign-in/begin", operation_id="sign_in_begin", responses=errors(409), dependencies=_NOT_STORED)
@needs(Permission.PUBLIC)
async def begin_sign_in(
    request: Request, ctx: ContextDep, auth: AuthenticatorDep, body: SignInBeginBody
) -> BegunAnswer:
    """Return the provider's URL for a new sign-in, which must finish within ten minutes."""
    begin = partial(sign_in.begin, ctx.database, auth.secret, body.terminal_challenge)
    return BegunAnswer.of(await _with_provider(request, auth, begin))


@router.post("/sign-in/finish", operation_id="sign_in_finish", responses=errors(409), dependencies=_NOT_STORED)
@needs(Permission.PUBLIC)
async def finish_sign_in(
    request: Request, ctx: ContextDep, auth: AuthenticatorDep, body: SignInFinishBody
) -> FinishedAnswer:
    """Exchange the provider's code for a session. A person without a grant gets 403."""
    finish = partial(
        sign_in.finish,
        ctx.database,
        auth.secret,
        sealed_flow=body.flow,
        state=body.state,
        code=body.code,
        address=client_address(request),
    )
    return FinishedAnswer.of(await _with_provider(request, auth, finish))


@router.post("/session", operation_id="session_show", dependencies=_NOT_STORED)
@needs(Permission.PUBLIC)
async def show_session(request: Request, auth: AuthenticatorDep, body: SessionBody) -> SessionAnswer:
    """Show the person of a session, and the grants to choose from."""
    held = await run_sync(auth.session, body.secret, client_address(request), limiter=_ledger_threads)
    return SessionAnswer(person=held.session.person.name, grants=[ChoiceAnswer.of(grant) for grant in held.choices])


@router.post("/session/token", operation_id="session_token", dependencies=_NOT_STORED)
@needs(Permission.PUBLIC)
async def session_token(request: Request, auth: AuthenticatorDep, body: SessionTokenBody) -> TokenAnswer:
    """Exchange the secret of a session for a bearer token with the rights of one grant."""
    issue = partial(auth.session_token, body.secret, client_address(request), body.grant, body.namespace)
    token = await run_sync(issue, limiter=_ledger_threads)
    return TokenAnswer.of(token, read_only=token.rights.role is Role.VIEWER, release=RELEASE)


@router.post("/logout", operation_id="logout", status_code=204, response_class=Response)
@needs(Permission.PUBLIC)
async def logout(request: Request, auth: AuthenticatorDep, bearer: BearerDep, body: LogoutBody | None = None) -> None:
    """End the bearer token, even an expired one, with its consoles. After the response, no process accepts it.

    For a person, this ends the session with all its tokens; the session's `secret` will do in place of a token.
    """
    address = client_address(request)
    if body is not None and body.secret is not None:
        sign_out = partial(auth.sign_out_session, body.secret, address)
    else:
        sign_out = partial(auth.sign_out, "" if bearer is None else bearer.credentials, address)
    is_new = await run_sync(sign_out, limiter=_ledger_threads)
    release_place(request.scope)
    if is_new:
        auth.clear_cache()
        await run_sync(auth.after_revocation, limiter=_ledger_threads)
    else:  # the holder of an ended token can repeat this, so it must cost little
        await run_sync(auth.failures.token_failed, address, limiter=_ledger_threads)
    await sleep(REVOCATION_SECONDS)  # also for the retry of a sign-out whose response was lost

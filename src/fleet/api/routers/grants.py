"""`/auth/grants` and `/auth/people`: the roles of people and groups."""

from contextlib import nullcontext
from functools import partial
from typing import Annotated, Final, Self

from anyio.to_thread import run_sync
from fastapi import Query
from pydantic import AfterValidator, Field, model_validator

from fleet.api.access import needs
from fleet.api.dependencies import AuthenticatorDep, CallerDep, ContextDep
from fleet.api.descendants_answer import DescendantsAnswer, WithDescendants
from fleet.api.dry_run import takes_dry_run
from fleet.api.paging import Page, Paging, PagingQuery
from fleet.api.problems import errors
from fleet.api.routers.namespaces import revoking
from fleet.api.routing import make_router
from fleet.api.schemas import ResponseModel, Timestamp, source
from fleet.ledger.records.access import grant_losses, grants, people, sign_outs
from fleet.ledger.records.access.people import KnownPerson
from fleet.model.access.grant import GrantState, Holder, HolderKind, folded_email
from fleet.model.access.permissions import Permission
from fleet.model.access.rights import Role
from fleet.model.access.rights_body import RightsBody
from fleet.model.body_problems import StrictModel
from fleet.model.errors import NoSuch
from fleet.model.request import Name
from fleet.services.access import grant_warnings, namespaces
from fleet.services.access.unused_tags import tag_warnings

router = make_router("people", "/auth")
_CURSOR: Final = r"([\w.-]{1,63})/([0-9a-f-]{36})"


def _exact_text(text: str) -> str:
    if not text.isprintable() or text != text.strip():
        raise ValueError("must have only printable characters, and no space at either end")
    return text


def _email(text: str) -> str:
    user, _, domain = text.rpartition("@")
    if not user or not domain or any(character in text for character in " <>,*"):
        raise ValueError("must be one address, such as kim@example.org")
    return folded_email(text)


ProviderName = Annotated[str, Field(min_length=1, max_length=255), AfterValidator(_exact_text)]


class GrantBody(RightsBody):
    """It has exactly one of `email`, `subject` and `group`."""

    namespace: Name
    email: Annotated[ProviderName, AfterValidator(_email)] | None = Field(
        None, description="Stands for the first person who signs in with this address, if the provider has verified it"
    )
    subject: ProviderName | None = Field(None, description="The provider's id of a person: the claim `sub`")
    group: ProviderName | None = Field(None, description="Exactly as the groups claim has it")

    @model_validator(mode="after")
    def _require_one_holder(self) -> Self:
        if len(self.holders) != 1:
            raise ValueError("a grant needs exactly one of email, subject and group")
        return self

    @property
    def holders(self) -> list[Holder]:
        return [Holder(kind, getattr(self, kind)) for kind in HolderKind if getattr(self, kind) is not None]


class PersonBody(StrictModel):
    """It has exactly one of `email` and `subject`."""

    email: Annotated[ProviderName, AfterValidator(_email)] | None = Field(
        None, description="As `GET /auth/people` has it"
    )
    subject: ProviderName | None = Field(None, description="The provider's id of a person: the claim `sub`")

    @model_validator(mode="after")
    def _require_one_name(self) -> Self:
        if (self.email is None) == (self.subject is None):
            raise ValueError("a person needs exactly one of email and subject")
        return self

    @property
    def holder(self) -> Holder:
        return Holder(HolderKind.EMAIL, self.email) if self.email else Holder(HolderKind.SUBJECT, str(self.subject))


class GrantSearch(Paging):
    namespace: Name | None = None


class GrantAnswer(ResponseModel):
    id: str
    namespace: str
    kind: HolderKind = source("holder.kind")
    holder: str = source("holder.name", description="an address, a subject or a group")
    subject: str | None = Field(description="null for a group, and until someone signs in with the address")
    role: Role = source("rights.role")
    tag: str | None = source("rights.tag_text")
    state: GrantState = Field(description="`suspended`: by a restore of the database; `inactive`: of another issuer")
    issuer: str
    created_at: Timestamp
    created_by: str


class NewGrantAnswer(GrantAnswer):
    warnings: list[str]


class PersonAnswer(ResponseModel):
    """The address and the groups are those that the provider has named last."""

    issuer: str = source("person.issuer")
    subject: str = source("person.subject")
    email: str | None = source("person.email", description="only if verified")
    groups: list[str] = source("person.groups")
    first_seen_at: Timestamp
    last_seen_at: Timestamp
    grants: list[GrantAnswer] = Field(description="in any state")


@router.get("/grants", operation_id="grant_list", responses=errors(404))
@needs(Permission.READ_CLUSTER)
def list_grants(ctx: ContextDep, caller: CallerDep, search: Annotated[GrantSearch, Query()]) -> Page[GrantAnswer]:
    """List the grants by namespace."""
    if search.namespace is not None:
        namespaces.get(ctx.database, caller, search.namespace)
    cursor = search.match(_CURSOR)
    after = (cursor[1], cursor[2]) if cursor else ("", "")
    found = grants.listing(ctx.database, search.namespace, search.limit + 1, after)
    return search.page(found, GrantAnswer.of, lambda grant: f"{grant.namespace}/{grant.id}")


@router.post("/grants", operation_id="grant_create", responses=errors(404, 409, 422))
@needs(Permission.MANAGE_CLUSTER)
@takes_dry_run
async def create_grant(ctx: ContextDep, auth: AuthenticatorDep, caller: CallerDep, body: GrantBody) -> NewGrantAnswer:
    """Give a person or a group a role in a namespace. A repeat returns the same grant.

    Other rights replace the holder's grant in that namespace, which ends its sessions before the response.
    """
    db = ctx.database
    [holder] = body.holders
    create = partial(grants.create, db, body.namespace, holder, body.rights, by=caller.by)
    # Also without a change: this may be the retry of a change whose response was lost.
    async with nullcontext() if db.is_dry_run else revoking(auth):
        grant, former = await run_sync(create)
    warnings = await run_sync(tag_warnings, db, grant.namespace, grant.rights.tag)
    if former is not None and former.rights != grant.rights:
        warnings += grant_warnings.of_change(former, await run_sync(grant_losses.of_change, db, former, grant))
    return NewGrantAnswer.of(grant, warnings=warnings)


@router.delete("/grants/{id}", operation_id="grant_delete", responses=errors(404, 409))
@needs(Permission.MANAGE_CLUSTER)
@takes_dry_run
async def delete_grant(
    ctx: ContextDep,
    auth: AuthenticatorDep,
    caller: CallerDep,
    id: str,  # noqa: A002 - the name in the path
    *,
    with_descendants: WithDescendants = False,
) -> DescendantsAnswer:
    """Delete a grant. After the response, no process accepts its sessions.

    The answer names the keys that its holders have made and could make no more: after a person's last grant, all.
    """
    delete = partial(grant_losses.delete, ctx.database, id, with_descendants=with_descendants, by=caller.by)
    async with nullcontext() if ctx.database.is_dry_run else revoking(auth):
        deleted = await run_sync(delete)
        if deleted is None:
            raise NoSuch("grant")
    made = grant_warnings.made_by_holders(deleted.losses)
    answer = DescendantsAnswer.of_found(made, with_descendants=with_descendants)
    answer.warnings += grant_warnings.of_deletion(deleted.grant, deleted.losses)
    return answer


@router.get("/people", operation_id="person_list")
@needs(Permission.READ_CLUSTER)
def list_people(ctx: ContextDep, paging: PagingQuery) -> Page[PersonAnswer]:
    """List the people who have signed in, with their grants. Of those who never had a grant, the latest 1000."""

    def show(known: KnownPerson) -> PersonAnswer:
        return PersonAnswer.of(known, grants=grants.naming(ctx.database, known.person))

    found = people.listing(ctx.database, paging.limit + 1, paging.number() or 0)
    return paging.page(found, show, lambda known: str(known.id))


@router.post("/people/sign-out", operation_id="person_sign_out", responses=errors(404, 409, 422))
@needs(Permission.MANAGE_CLUSTER)
@takes_dry_run
async def sign_out_person(
    ctx: ContextDep,
    auth: AuthenticatorDep,
    caller: CallerDep,
    body: PersonBody,
    *,
    with_descendants: WithDescendants = False,
) -> DescendantsAnswer:
    """End all sessions and consoles of a person, and name the keys that the person has made.

    The grants stay, so the person can sign in again unless the provider refuses that.
    """
    end = partial(sign_outs.sign_out, ctx.database, body.holder, with_descendants=with_descendants, by=caller.by)
    async with nullcontext() if ctx.database.is_dry_run else revoking(auth):
        loss = await run_sync(end)
    answer = DescendantsAnswer.of_found(loss.made, with_descendants=with_descendants)
    answer.warnings += grant_warnings.of_sign_out(loss)
    return answer

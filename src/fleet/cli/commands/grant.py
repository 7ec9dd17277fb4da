"""`fleet grant`."""

import shlex
from collections.abc import Mapping
from typing import Annotated, Any, Final

from typer import Argument, Option

from fleet.cli.commands.namespace import Namespace
from fleet.cli.outcome import CliRefusal, Misused
from fleet.cli.parsing.dry_run import ExitCode
from fleet.cli.parsing.flags import CommandGroup
from fleet.cli.parsing.tag_limit import TagLimitOption, only_tag
from fleet.cli.printing.output import warn
from fleet.cli.printing.sorting import SortOptions
from fleet.cli.rehearsal import DryRun, send_or_rehearse
from fleet.cli.session import CliContext
from fleet.client.grants import SIGN_OUT_PATH
from fleet.client.routes import without_none
from fleet.model.access.grant import Holder, HolderKind, folded_email
from fleet.model.access.rights import Role

app = CommandGroup()
PATH: Final = "/auth/grants"
# Lists, because the parser would silently keep the last of two.
Email = Annotated[list[str] | None, Option(metavar="ADDRESS", help="A person, by a verified address")]
Subject = Annotated[list[str] | None, Option(metavar="ID", help="A person, by the provider's id: the claim `sub`")]
Group = Annotated[list[str] | None, Option(metavar="NAME", help="All members of a group of the provider")]


@app.command()
def create(
    cli: CliContext,
    namespace: Namespace,
    *,
    role: Annotated[Role, Option(help="What the holder may do")],
    email: Email = None,
    subject: Subject = None,
    group: Group = None,
    tag: TagLimitOption = None,
    dry_run: DryRun = False,
    exit_code: ExitCode = False,
) -> None:
    """Give a person or a group a role in a namespace. It replaces the holder's earlier grant there."""
    holder = _only_holder(email, subject, group)
    body = without_none(namespace=namespace, role=role.value, tag=only_tag(tag)) | {holder.kind.value: holder.name}
    grant = send_or_rehearse(cli, "POST", PATH, body, dry_run=dry_run, exit_code=exit_code)
    if grant is not None:
        _report(cli, grant, f"{holder} has the role {_rights(grant)} in {namespace}")


@app.command("list")
def list_grants(
    cli: CliContext, order: SortOptions, namespace: Annotated[str | None, Argument(help="Default: all")] = None
) -> None:
    """List the grants. One of an earlier identity provider is `inactive`."""
    grants = order.ordered(cli.output, cli.api.get_all(PATH, namespace=namespace), ["namespace", "kind", "holder"])
    columns = ("namespace", "kind", "holder", "role", "tag", "state", "subject", "created_by", "created_at")
    cli.output.listing(grants, columns, title="grants")


@app.command()
def delete(
    cli: CliContext,
    namespace: Namespace,
    *,
    email: Email = None,
    subject: Subject = None,
    group: Group = None,
    with_descendants: Annotated[
        bool, Option("--with-descendants", help="Also delete the keys that its holders have made")
    ] = False,
    dry_run: DryRun = False,
    exit_code: ExitCode = False,
) -> None:
    """Delete a grant, and name the keys that its holders have made. Its sessions have ended when this returns."""
    holder = _only_holder(email, subject, group)
    grants = cli.api.grants.find(namespace, **{holder.kind.value: holder.name})
    if not grants:
        raise _no_such_grant(cli, namespace, holder)
    # The grant that lets someone in goes first. An earlier issuer's needs a further command.
    grant, *others = sorted(grants, key=lambda grant: grant.state == "inactive")
    path = f"{PATH}/{grant.id}"
    answer = send_or_rehearse(
        cli, "DELETE", path, dry_run=dry_run, exit_code=exit_code, with_descendants=with_descendants
    )
    if answer is not None:
        answer["warnings"] += [f"repeat this to delete the inactive grant of {other.issuer}" for other in others]
        _report(cli, answer, f"the grant of {holder} in {namespace} is deleted")


@app.command("sign-out")
def sign_out(
    cli: CliContext,
    *,
    email: Email = None,
    subject: Subject = None,
    with_descendants: Annotated[
        bool, Option("--with-descendants", help="Also delete the keys that the person has made")
    ] = False,
    dry_run: DryRun = False,
    exit_code: ExitCode = False,
) -> None:
    """End all sessions and consoles of one person, and name the keys that the person has made.

    The grants stay, so the person can sign in again unless the provider refuses that.
    """
    if len(email or ()) + len(subject or ()) != 1:
        raise Misused("give exactly one --email or --subject")
    person = _only_holder(email, subject, None)
    body = {person.kind.value: person.name}
    answer = send_or_rehearse(
        cli, "POST", SIGN_OUT_PATH, body, dry_run=dry_run, exit_code=exit_code, with_descendants=with_descendants
    )
    if answer is not None:
        _report(cli, answer, f"all sessions and consoles of {person} have ended")


@app.command()
def people(cli: CliContext, order: SortOptions) -> None:
    """List the people who have signed in, or have tried to, with the roles that they hold."""
    found = cli.api.get_all("/auth/people")
    if not cli.output.is_json:
        found = [person | {"grants": ", ".join(map(_summary, person["grants"]))} for person in found]
    found = order.ordered(cli.output, found, ["email", "subject"])
    cli.output.listing(found, ("email", "subject", "groups", "grants", "last_seen_at"), title="people")


def _no_such_grant(cli: CliContext, namespace: str, holder: Holder) -> CliRefusal:
    """A person may hold a role through a group, or under another name."""
    held = [
        grant
        for person in cli.api.get_all("/auth/people")
        if _is_named(person, holder)
        for grant in person["grants"]
        if grant["namespace"] == namespace
    ]
    detail = f"{holder} has no grant in {namespace}"
    hints = []
    if held:
        others = dict.fromkeys(str(Holder(HolderKind(grant["kind"]), grant["holder"])) for grant in held)
        detail += f" under that name, but holds a role there through {', '.join(others)}"
    if any(grant["kind"] == HolderKind.GROUP for grant in held):
        hints = [
            "At the provider, disable the person or take the person out of the group.",
            f"Then end the sessions and see the keys: fleet grant sign-out --{holder.kind} {shlex.quote(holder.name)}",
        ]
    problem = {"code": "not_found", "missing": "grant", "detail": detail}
    return CliRefusal(problem, hints=[*hints, f"List the grants: fleet grant list {namespace}"])


def _is_named(person: Mapping[str, Any], holder: Holder) -> bool:
    if holder.kind is HolderKind.EMAIL:
        return folded_email(person["email"] or "") == folded_email(holder.name)
    return holder.kind is HolderKind.SUBJECT and person["subject"] == holder.name


def _only_holder(email: list[str] | None, subject: list[str] | None, group: list[str] | None) -> Holder:
    given = {HolderKind.EMAIL: email, HolderKind.SUBJECT: subject, HolderKind.GROUP: group}
    holders = [Holder(kind, name) for kind, names in given.items() for name in names or ()]
    if len(holders) != 1:
        raise Misused("give exactly one --email, --subject or --group")
    return holders[0]


def _rights(grant: Mapping[str, Any]) -> str:
    return f"{grant['role']} for {grant['tag']}" if grant["tag"] else str(grant["role"])


def _summary(grant: Mapping[str, Any]) -> str:
    state = "" if grant["state"] == "active" else f" ({grant['state']})"
    return f"{grant['namespace']}: {_rights(grant)}{state}"


def _report(cli: CliContext, answer: Mapping[str, Any], sentence: str) -> None:
    if cli.output.is_json:
        cli.output.json(answer)
    cli.output.text(sentence)
    for warning in answer["warnings"]:
        warn(warning)

"""`fleet identity-provider`."""

from collections.abc import Mapping
from enum import StrEnum
from pathlib import Path
from typing import Annotated, Any, Final

from typer import Argument, Option

from fleet.cli.outcome import Misused
from fleet.cli.parsing.dry_run import ExitCode
from fleet.cli.parsing.flags import CommandGroup
from fleet.cli.printing.output import warn
from fleet.cli.rehearsal import DryRun, send_or_rehearse
from fleet.cli.session import CliContext
from fleet.client.errors import reason
from fleet.client.routes import without_none

app = CommandGroup()
PATH: Final = "/auth/identity-provider"
FILE_BYTES_MAX: Final = 64 * 1024


class Removable(StrEnum):
    CLIENT_SECRET = "client-secret"  # noqa: S105 - the name of a setting
    SCOPES = "scopes"
    CA_CERTIFICATE = "ca-certificate"


@app.command("set")
def set_provider(
    cli: CliContext,
    issuer: Annotated[str | None, Argument(help="Its address, exactly as in its tokens; default: the present")] = None,
    *,
    client_id: Annotated[str | None, Option(metavar="ID", help="The name of fleet at the provider")] = None,
    client_secret_file: Annotated[Path | None, Option(metavar="FILE", help="A public client has no secret")] = None,
    public_url: Annotated[
        str | None, Option(metavar="URL", help="At which browsers reach fleet, such as its floating address")
    ] = None,
    scope: Annotated[
        list[str] | None,
        Option(metavar="NAME", help="Repeatable; default: email, profile, groups and offline_access, if offered"),
    ] = None,
    groups_claim: Annotated[str | None, Option(metavar="NAME", help="The claim with groups; default: groups")] = None,
    provider_ca_file: Annotated[
        Path | None, Option(metavar="FILE", help="The provider's certificate authority, if it has a private one")
    ] = None,
    unset: Annotated[list[Removable] | None, Option(help="Remove a setting; repeatable")] = None,
    dry_run: DryRun = False,
    exit_code: ExitCode = False,
) -> None:
    """Name the provider, or change some of its settings. Another issuer, client or groups claim ends all sessions."""
    body = without_none(
        issuer=issuer,
        client_id=client_id,
        client_secret=_text_of(client_secret_file),
        url=public_url,
        scopes=scope or None,
        groups_claim=groups_claim,
        ca_certificate=_text_of(provider_ca_file),
    )
    for setting in set(unset or ()):
        field = setting.replace("-", "_")
        if field in body:
            raise Misused(f"--unset {setting} contradicts the new value")
        body[field] = None
    provider = send_or_rehearse(cli, "PATCH", PATH, body, dry_run=dry_run, exit_code=exit_code)
    if provider is not None:
        _print(cli, provider)
        cli.output.text(f"\nAt the provider, allow the client to redirect to {provider['redirect_uri']}")


@app.command()
def show(cli: CliContext) -> None:
    """Show the provider and the redirect address to register there. The client secret is never shown."""
    _print(cli, cli.api.get(PATH))


@app.command()
def remove(cli: CliContext, *, dry_run: DryRun = False, exit_code: ExitCode = False) -> None:
    """Remove the provider, and end all sessions. Its grants stay inactive until the same issuer is set again."""
    provider = send_or_rehearse(cli, "DELETE", PATH, dry_run=dry_run, exit_code=exit_code)
    if provider is not None:
        cli.output.text("the identity provider is removed; it was:")
        _print(cli, provider)


def _text_of(path: Path | None) -> str | None:
    if path is None:
        return None
    try:
        with path.open("rb") as file:
            content = file.read(FILE_BYTES_MAX + 1)
        if len(content) > FILE_BYTES_MAX:
            raise Misused(f"{path} is larger than {FILE_BYTES_MAX // 1024} KiB")
        text = content.decode("utf-8-sig").strip()
    except OSError as error:
        raise Misused(f"{path} cannot be read: {reason(error)}") from None
    except UnicodeDecodeError:
        raise Misused(f"{path} is not a text file") from None
    if not text:
        raise Misused(f"{path} is empty")
    return text


def _print(cli: CliContext, provider: Mapping[str, Any]) -> None:
    for warning in provider["warnings"]:
        warn(warning)
    if cli.output.is_human:
        provider = {name: value for name, value in provider.items() if name != "warnings"}
        provider["scopes"] = provider["scopes"] or "automatic"
        provider["ca_certificate"] = "given" if provider["ca_certificate"] else "those of the control hosts"
    cli.output.record(provider)

"""What `fleet ctl` does to the keys of a restored backup."""

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

from typer import Option

from fleet.cli.commands.config import Config, settings_of
from fleet.cli.ledger_access import open_database, operator
from fleet.cli.outcome import Misused
from fleet.cli.parsing.dry_run import ExitCode, require_dry_run
from fleet.cli.printing.output import note, warn
from fleet.cli.session import CliContext
from fleet.client.errors import reason

if TYPE_CHECKING:
    from fleet.ledger.db.database import Database
    from fleet.services.access.revocation_file import Copy

Revocations = Annotated[
    Path | None, Option(metavar="FILE", help="The files revocations-*.json of the other control hosts, joined by cat")
]


def read_copies(path: Path | None) -> list["Copy"]:
    from fleet.services.access import revocation_file

    if path is None:
        return []
    try:
        return revocation_file.read_joined(path)
    except OSError as error:
        raise Misused(f"{path} cannot be read: {reason(error)}") from None


def replay_revocations(database: "Database", config: Path | None, other_copies: Sequence["Copy"]) -> None:
    from fleet.services.audit.restored_keys import revoke_again

    restored = revoke_again(database, Path(settings_of(config).admin_key_file), operator(), other_copies)
    if restored.revoked_keys:
        note(f"these keys were deleted or rotated after the backup, and stay so: {', '.join(restored.revoked_keys)}")
    if restored.revoked_nodes:
        note(f"these nodes need a new token, as theirs was revoked: {', '.join(restored.revoked_nodes)}")
    if restored.revoked_grants:
        note(
            f"these grants were deleted or changed after the backup, and are gone: {', '.join(restored.revoked_grants)}"
        )
    for issuer in restored.revoked_issuers:
        note(f"the identity provider {issuer} was removed or replaced after the backup, so none is set")
    if restored.suspended_grants:
        warn(
            f"grants are suspended, as some may have been deleted after the backup: {restored.suspended_grants}; "
            "delete those, and run `fleet ctl confirm-keys`"
        )
    if restored.suspended_keys:
        if restored.missing_hosts:
            note(f"the revocations of these control hosts are missing: {', '.join(restored.missing_hosts)}")
        warn(
            "there is no complete record of the keys that were revoked after the backup, so users' keys are "
            f"suspended: {restored.suspended_keys}; delete the revoked ones, and run `fleet ctl confirm-keys`"
        )


def confirm_keys(
    cli: CliContext,
    dry_run: Annotated[bool, Option("--dry-run", help="Only list the suspended keys")] = False,
    exit_code: ExitCode = False,
    config: Config = None,
) -> None:
    """Let all keys and grants work again that a restore has suspended. First delete those revoked after the backup."""
    from fleet.ledger.records.access import suspensions

    require_dry_run(exit_code=exit_code, dry_run=dry_run)
    with open_database(config) as database:
        if dry_run:
            keys = suspensions.listing(database) + suspensions.grants_as_keys(database)
        else:
            keys = suspensions.confirm(database, by=operator())
    rows = [{**key._asdict(), "state": "suspended" if dry_run else "active"} for key in keys]
    cli.output.listing(rows, ("namespace", "name", "state"), title="suspended keys")

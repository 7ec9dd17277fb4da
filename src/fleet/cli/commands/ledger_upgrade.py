"""The commands of `fleet ctl` that change the ledger's format, or go back to an earlier one."""

import platform
from dataclasses import asdict
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

from typer import Argument, Exit, Option

from fleet.cli.commands.config import Config, settings_of
from fleet.cli.ledger_access import open_database
from fleet.cli.outcome import REFUSED, Misused
from fleet.cli.printing.output import note, warn
from fleet.cli.session import CliContext

if TYPE_CHECKING:
    from fleet.ledger.db.database import Database
    from fleet.ledger.upgrades.record import Upgrade
    from fleet.services.audit.upgrade_archives import ControlHost

NOTHING_TO_UNDO: Final = 4


def migrate_db(cli: CliContext, config: Config = None) -> None:
    """Create the tables, or upgrade them without a backup, while all daemons are stopped. Safe to repeat.

    Prints what you must do after the upgrade, and warns of guests that share a MAC address.
    """
    from fleet.ledger.db import migrate
    from fleet.ledger.upgrades.record import UpgradeState
    from fleet.services.audit.upgrade import last_upgrade
    from fleet.services.upgrade_steps.catalogue import steps_after_upgrade

    with open_database(config, any_format=True) as database:
        before = migrate.current(database)
        begun = last_upgrade(database)
        upgrade = _migrate(database, begun)
        after = migrate.current(database)
        # Each roll-out runs this command, so an upgrade that has ended earlier has no steps.
        from_format = begun.from_format if begun and begun.state is UpgradeState.MIGRATING else before
        steps = steps_after_upgrade(database, from_format)
    if upgrade is None and before not in {None, after}:
        note("this took no backup, so it cannot be rolled back; `fleet ctl upgrade-ledger` takes one")
    _print_migration(cli, {"before": before, "after": after}, steps)


def upgrade_ledger(
    cli: CliContext,
    folder: Annotated[Path, Argument(help="The folder for the backup")],
    from_version: Annotated[str | None, Option(metavar="VERSION", help="The release that has run until now")] = None,
    config: Config = None,
) -> None:
    """Back up the ledger for a rollback, and upgrade its tables, while all daemons are stopped.

    Prints what you must do. Safe to repeat: the backup stays the same, unless the earlier release has written since.
    """
    from fleet.ledger.db import migrate
    from fleet.services.audit.upgrade import back_up
    from fleet.services.upgrade_steps.catalogue import steps_after_upgrade

    with open_database(config, any_format=True) as database:
        before = migrate.current(database)
        begun = back_up(database, folder, _this_host(config), from_version=from_version, now=datetime.now(UTC))
        upgrade = _migrate(database, begun)
        after = migrate.current(database)
        steps = steps_after_upgrade(database, upgrade.from_format if upgrade else before)
    backup = {"archive": upgrade and upgrade.archive, "host": upgrade and upgrade.host}
    _print_migration(cli, {"before": before, "after": after, **backup}, steps)


def _print_migration(cli: CliContext, facts: dict[str, object], steps: list[str]) -> None:
    if not cli.output.is_human:
        cli.output.record(facts | {"steps": steps})
        return
    cli.output.record(facts)
    if steps:
        cli.output.text()
        cli.output.text("What you must do:", style="bold")
    for number, step in enumerate(steps, start=1):
        cli.output.text(f"{number}. {step}", hang=3)


def _migrate(database: "Database", upgrade: "Upgrade | None") -> "Upgrade | None":
    from fleet.services.audit.upgrade import run_migration

    migration = run_migration(database, upgrade)
    for duplicate in migration.duplicates:
        warn(f"{duplicate}; on one network they disturb each other, so replace one of them with a fork")
    return migration.upgrade


def check_rollback(cli: CliContext, config: Config = None) -> None:
    """List what has changed since the last upgrade, and what the earlier release cannot read. Changes nothing.

    Exits 1 if it lists anything, and 4 if there is no upgrade to undo.
    """
    from fleet.services.audit.earlier_releases import Unreadable
    from fleet.services.audit.rollback_report import Change, report
    from fleet.services.disk_snapshots.store import DiskSnapshotStore

    with open_database(config, any_format=True) as database:
        found = report(database, DiskSnapshotStore(settings_of(config)))
    changes = [change._asdict() for change in found.changes]
    unreadable = [entry._asdict() for entry in found.unreadable]
    if cli.output.is_json:
        cli.output.json(asdict(found) | {"changes": changes, "unreadable": unreadable})
    elif found.has_upgrade_to_undo:
        release = found.from_version or f"ledger format {found.ledger_format}"
        cli.output.text(f"a rollback to {release} loads the backup of {found.taken_at}: {found.host}:{found.archive}")
        if not found.is_written:
            cli.output.text("nothing has written since, so its open operations continue")
        cli.output.listing(changes, Change._fields, title="changes since the upgrade")
        if unreadable:
            cli.output.text()
            cli.output.listing(unreadable, Unreadable._fields)
    else:
        note("there is no upgrade to undo")
    if not found.has_upgrade_to_undo:
        raise Exit(NOTHING_TO_UNDO)
    if changes or unreadable:
        raise Exit(REFUSED)


def roll_back_ledger(
    cli: CliContext,
    archive: Annotated[Path, Argument(help="The backup that `fleet ctl check-rollback` names")],
    stopped: Annotated[bool, Option("--daemons-stopped", help="Confirm that no daemon of fleet runs")] = False,
    config: Config = None,
) -> None:
    """Save the present ledger beside the backup of the last upgrade, and load that backup without upgrading it.

    Safe to repeat: once the backup is loaded, this changes nothing.
    """
    from fleet.services.audit.rollback import roll_back

    if not stopped:
        raise Misused("this replaces the whole database", "stop all daemons, then add --daemons-stopped")
    with open_database(config, any_format=True) as database:
        result = roll_back(database, archive, _this_host(config), datetime.now(UTC))
    cli.output.record(asdict(result))
    if not result.is_loaded_now:
        note("an earlier run has loaded this backup, so nothing was changed")
    if result.needs_after_restore:
        note("before any daemon starts, run the earlier release's `fleet ctl after-restore --daemons-stopped`")


def _this_host(config: Path | None) -> "ControlHost":
    from fleet.services.audit.upgrade_archives import ControlHost

    return ControlHost(platform.node(), Path(settings_of(config).admin_key_file))

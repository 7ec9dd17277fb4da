"""`fleet ctl`: commands that run on a control host and use `DATABASE_URL` instead of the API."""

import json
import platform
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import asdict, replace
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Final
from uuid import uuid4

from typer import Argument, Context, Exit, Option

from fleet.cli.commands import ledger_upgrade, restored_keys
from fleet.cli.commands.config import Config, settings_of
from fleet.cli.commands.offsite import app as offsite_commands
from fleet.cli.completion.completion import instance_option, node_option
from fleet.cli.instances.data_loss import Yes, must_ask
from fleet.cli.instances.names import is_uuid
from fleet.cli.ledger_access import open_database, operator
from fleet.cli.monitoring.audit_text import AuditOptions, print_audit
from fleet.cli.outcome import REFUSED, Misused
from fleet.cli.parsing.dry_run import ExitCode, require_dry_run
from fleet.cli.parsing.flags import CommandGroup
from fleet.cli.printing.output import Output, console, note, warn
from fleet.cli.printing.question import confirm_loss
from fleet.cli.session import CliContext
from fleet.client.errors import reason
from fleet.client.session import PAGE_ITEMS
from fleet.model.base.timestamps import iso
from fleet.model.spelling import did_you_mean

if TYPE_CHECKING:
    from fleet.ledger.checks.duplicate_addresses import DuplicateAddress
    from fleet.ledger.db.database import Database
    from fleet.services.base.context import ControlContext
    from fleet.services.base.view_cache import ViewCache

app = CommandGroup()
app.add_typer(offsite_commands, name="offsite", help="Copy snapshots, images and ledger off site, and get them back.")
WAKE_SECONDS_MAX: Final = 5
ANSWER_SECONDS: Final = 20  # a busy node must not look silent, and these commands hold no lease and no place in the API
KEY: Final = Argument(help="A cluster-wide key")
Key = Annotated[str, KEY]
Value = Annotated[str, Argument(help="The new value")]


@app.callback()
def accept_config_before_command(ctx: Context, config: Config = None) -> None:
    if config is not None:
        ctx.default_map = {str(ctx.invoked_subcommand): {"config": str(config)}}


@app.command(context_settings={"ignore_unknown_options": True})  # A negative value looks like an option.
def set_config(cli: CliContext, key: Key, value: Value, config: Config = None) -> None:
    """Change a cluster-wide setting. All processes apply it within SCHEDULER_CACHE_TIMEOUT seconds."""
    from fleet.services.base.configuration import fallback_reservations
    from fleet.services.runtime import cluster_config

    with open_database(config) as database:
        reservations = fallback_reservations(settings_of(config))
        entry = cluster_config.put(database, key, value, by=operator(), reservations=reservations)
        cli.output.record(cluster_config.shown(entry))
        frame = _view_cache(database, config).peek().frame
        for warning in cluster_config.warnings_after(database, frame, entry, reservations):
            warn(warning)


@app.command()
def unset_config(cli: CliContext, key: Key, config: Config = None) -> None:
    """Reset a cluster-wide setting to its default."""
    from fleet.services.base.configuration import fallback_reservations
    from fleet.services.runtime import cluster_config

    with open_database(config) as database:
        reservations = fallback_reservations(settings_of(config))
        entry = cluster_config.reset(database, key, by=operator(), reservations=reservations)
        cli.output.record(cluster_config.shown(entry))
        frame = _view_cache(database, config).peek().frame
        for warning in cluster_config.warnings_after(database, frame, entry, reservations):
            warn(warning)


@app.command()
def get_config(cli: CliContext, key: Annotated[str | None, KEY] = None, config: Config = None) -> None:
    """Show one or all cluster-wide settings, with their defaults and last changes."""
    from fleet.services.runtime import cluster_config

    with open_database(config) as database:
        if key is None:
            rows = [cluster_config.shown(entry) for entry in cluster_config.listing(database)]
            cli.output.listing(rows, ("key", "value", "default", "updated_at", "updated_by", "meaning"))
        else:
            cli.output.record(cluster_config.shown(cluster_config.get(database, key)))


app.command()(ledger_upgrade.migrate_db)
app.command()(ledger_upgrade.upgrade_ledger)
app.command()(ledger_upgrade.check_rollback)
app.command()(ledger_upgrade.roll_back_ledger)
app.command()(restored_keys.confirm_keys)


@app.command()
def hand_over_writer(
    cli: CliContext,
    from_host: Annotated[
        str | None, Option("--from", metavar="HOST", help="Only if this host of DATABASE_URL is the writer")
    ] = None,
    config: Config = None,
) -> None:
    """Make another member of the Galera cluster the writer, before you stop the present one."""
    from fleet.ledger.db.handover import hand_over

    with open_database(config, any_format=True) as database:
        cli.output.record(hand_over(database, from_host)._asdict())


@app.command()
def redis_acl(cli: CliContext, config: Config = None) -> None:
    """Print the Redis ACL rules for each node's account, as JSON."""
    from fleet.ledger.nodes import node_names
    from fleet.queue.acl import node_rules

    with open_database(config) as database:
        cli.output.json({name: node_rules(node_id) for name, node_id in sorted(node_names.ids(database).items())})


@app.command()
def record_certificates(cli: CliContext, config: Config = None) -> None:
    """Store when each host's certificates expire, from JSON on standard input. The playbooks run this."""
    from pydantic import TypeAdapter, ValidationError

    from fleet.ledger.records.access import expiries
    from fleet.model.errors import InvalidRequest

    try:
        by_host = TypeAdapter(dict[str, expiries.Issued | None]).validate_json(sys.stdin.read(), strict=True)
    except ValidationError:
        form = '{"HOST": {"certificate": SECONDS, "authority": SECONDS}}'
        raise InvalidRequest(f"standard input must have the form {form}, with seconds since 1970") from None
    with open_database(config) as database:
        expiries.record(database, by_host)
    cli.output.record({"hosts": len(by_host)})


@app.command()
def record_serials(cli: CliContext, config: Config = None) -> None:
    """Store which certificates end with each node, from JSON on standard input. The playbooks run this."""
    from pydantic import TypeAdapter, ValidationError

    from fleet.ledger.nodes import node_certificates
    from fleet.model.errors import InvalidRequest

    try:
        register = TypeAdapter(node_certificates.Register).validate_json(sys.stdin.read(), strict=True)
    except ValidationError:
        form = '{"node_by_host": {"HOST": "NODE"}, "galera_members": ["HOST"], "issued": LINES, "revoked": LINES}'
        raise InvalidRequest(f"standard input must have the form {form}") from None
    with open_database(config) as database:
        node_certificates.record(database, register)
    cli.output.record({"hosts": len(register.node_by_host)})


@app.command()
def revoked_certificates(cli: CliContext, config: Config = None) -> None:
    """List the serial numbers of the certificates that hypervisors refuse. The playbooks run this."""
    from fleet.ledger.nodes import node_certificates

    with open_database(config) as database:
        revoked = node_certificates.revoked(database)
    serials_by_host: dict[str, list[str]] = {}
    for host, serial, _ in map(str.split, revoked):
        serials_by_host.setdefault(host, []).append(serial)
    cli.output.record({"serials_by_host": serials_by_host})


@app.command()
def verify_ledger(cli: CliContext, config: Config = None) -> None:
    """Compare every counter with the sum of its charges, and the addresses of all instances. Changes nothing.

    Exits 1 on a difference or a duplicate address.
    """
    from fleet.ledger.checks import duplicate_addresses
    from fleet.ledger.checks.verify import verify

    with open_database(config) as database:
        result = asdict(verify(database))
        duplicates = duplicate_addresses.recomputed(database)
    result["duplicate_addresses"] = [asdict(duplicate) for duplicate in duplicates]
    if cli.output.is_json:
        cli.output.json(result)
    else:
        cli.output.listing(result["differences"], ("row", "figure", "stored", "recomputed"), title="differences")
    for excess in result["over_limit"]:
        cli.output.text("over its limit: {node} {dimension} {used} of {limit}".format_map(excess))
    _warn_of_duplicates(duplicates)
    if result["differences"] or duplicates:
        raise Exit(REFUSED)


def _warn_of_duplicates(duplicates: Sequence["DuplicateAddress"]) -> None:
    for duplicate in duplicates:
        warn(f"{duplicate}; {duplicate.remedy}")


def _view_cache(database: "Database", config: Config) -> "ViewCache":
    from fleet.services.base.configuration import Configuration
    from fleet.services.base.view_cache import ViewCache

    configuration = Configuration(database, time.monotonic, settings_of(config))
    return ViewCache(database, configuration, time.monotonic, lambda: str(uuid4()))


@app.command()
def snapshot(
    cli: CliContext, out: Annotated[Path | None, Option(help="Write to this file")] = None, config: Config = None
) -> None:
    """Export the state that placement uses, as input for `fleet decide`."""
    from fleet.services.explaining.decisions import with_instances

    with open_database(config) as database:
        document = with_instances(database, _view_cache(database, config).export()).to_json()
    if out is None:
        cli.output.json(document)
        return
    try:
        out.write_text(json.dumps(document, default=float), encoding="utf-8")
    except OSError as error:
        raise Misused(f"{out} cannot be written: {reason(error)}") from None
    cli.output.text(f"{len(document['nodes'])} nodes in {out}")


@app.command()
def replay_decisions(
    cli: CliContext, last: Annotated[int, Option(min=1, help="The number of decisions")] = 1000, config: Config = None
) -> None:
    """Repeat the newest decisions on their stored inputs. Exits 1 if a result differs."""
    from fleet.cli.printing.steps import steps
    from fleet.services.explaining.decisions import replay_last

    with open_database(config) as database, steps(console(error=True)) as bars:
        result = replay_last(database, last, progress=partial(bars.count, "decisions"))
    differing = [{"decision": key, "difference": text} for key, text in result.differing.items()]
    if cli.output.is_json:
        cli.output.json({"same": result.same, "not_kept": result.not_kept, "differing": differing})
    elif differing or not cli.output.is_human:
        cli.output.listing(differing, ("decision", "difference"))
    cli.output.text(f"{result.same} identical, {len(differing)} different; {result.not_kept} are past their retention")
    if differing:
        raise Exit(REFUSED)


@app.command()
def find_weighted_affinity(cli: CliContext, config: Config = None) -> None:
    """List the instances that use the deprecated weighted affinity."""
    from fleet.services.explaining import weighted_affinity

    with open_database(config) as database:
        rows = list(weighted_affinity.find(database))
    if not cli.output.is_human:
        cli.output.listing(rows, ("uuid", "namespace", "name", "affinity", "mapped_to", "mixed"))
    for row in rows:
        warning = "  (the weights differ in size, which is ignored: check the ranking)" if row["mixed"] else ""
        cli.output.text(f"{row['uuid']} {dict(row['affinity'])}{warning}")
    if not rows:
        cli.output.text("no instance uses weights")


@app.command()
def audit(cli: CliContext, options: AuditOptions, config: Config = None) -> None:
    """Like `fleet audit`, but from the database, so it also works while the API is down."""
    from fleet.ledger.records import events
    from fleet.ledger.records.history import audit_names

    kind, key = options.subject()
    conditions = options.conditions()
    limit = options.rows_max
    cursor = None
    found: list[events.EventView] = []
    with open_database(config) as database:
        searched = events.EventFilter(
            object_type=kind,
            object_id=key,
            by=options.by,
            has_by=not options.everything,
            sign_ins=options.everything,
            **conditions,
        )
        wanted = audit_names.resolved(database, searched)
        while len(found) <= limit:  # Each search scans a bounded range, so a page can be short.
            page = events.search(database, wanted, limit=min(limit + 1 - len(found), PAGE_ITEMS), cursor=cursor)
            found += page.events
            if (cursor := page.next_cursor) is None:
                break
        if kind == "instance" and key and not (found or wanted.named_instances or is_uuid(key)):
            raise Misused(f"--object: {key!r} is not a uuid or the name of an instance")
        if key and not found and kind in {"node", "namespace"}:
            _note_misspelling(database, kind, key)
        names = audit_names.by_uuid(database, {event.object_id for event in found if event.object_type == "instance"})
    rows = [asdict(event) for event in found]
    for row in rows:
        row.update(id=row.pop("event_id"), at=iso(row.pop("at_us")), by=row["payload"].get("by"))
        row["instance_name"] = names.get(row["object_id"])
    print_audit(cli.output, rows, limit)


def _note_misspelling(database: "Database", kind: str, name: str) -> None:
    from fleet.services.base.similar_names import similar_namespaces, similar_nodes

    similar = similar_nodes(database, name) if kind == "node" else similar_namespaces(database, name)
    if similar and name not in similar:
        note(f"there is no {kind} {name}{did_you_mean(similar)}")


@app.command()
def audit_domains(
    cli: CliContext,
    *,
    node: Annotated[str | None, node_option("Only this node")] = None,
    adopt: Annotated[str | None, Option(metavar="DOMAIN", help="Charge this domain to the node that has it")] = None,
    delete: Annotated[str | None, Option(metavar="DOMAIN", help="Delete this domain, which has no charge")] = None,
    release: Annotated[str | None, instance_option("Release the charge of this instance, which has no domain")] = None,
    correct_size: Annotated[str | None, instance_option("Charge this instance for its real disk and hardware")] = None,
    yes: Yes = False,
    config: Config = None,
) -> None:
    """List domains without a charge, charges without a domain and false disk sizes or hardware, or repair one.

    Exits 1 if it lists a fault.
    """
    from fleet.services.audit import domain_audit, domain_repairs

    repairs = [name for name in (adopt, delete, release, correct_size) if name is not None]
    if len(repairs) > 1:
        raise Misused("--adopt, --delete, --release and --correct-size repair one difference at a time; give only one")
    with _control_context(config) as context:
        # A delete must know about copies on other nodes.
        found = domain_audit.audit(context, node if delete is None else None)
        if repairs:
            if correct_size is None:
                one = found.one(repairs[0], node, has_domain=release is None)
            else:
                one = found.false_size(correct_size, node)
            notes = []
            if correct_size is not None:
                notes = domain_repairs.correct_size(context, one, operator())
                done = {"result": "corrected"}
            elif adopt is not None:
                notes = domain_repairs.adopt_domain(context, one, operator())
                done = {"result": "adopted"}
            elif release is not None:
                domain_repairs.release_charge(context, one, operator())
                done = {"result": "released"}
            else:
                if must_ask(yes=yes):
                    loss = f"this deletes domain {one.name} on node {one.node.name}, and the disks that only it uses"
                    confirm_loss(loss, "Delete it?")
                clean = domain_repairs.delete_domain(context, found, one, operator())
                done = {"result": "deleting", "disks": "kept" if clean.step else "deleted", "operation_id": clean.uuid}
            cli.output.record({"node": one.node.name, "uuid": one.uuid, "name": one.name, **done})
            for text in notes:
                note(text)
            return
    columns = ("node", "difference", "uuid", "name", "domain_state", "instance_state", "note")
    rows = []
    for one in found.differences:
        states = (one.domain and one.domain.state, one.entry and one.entry.state)
        sizes = ""
        if one.kind == "disk_size" and one.domain and one.entry:
            sizes = f"its disk has {one.domain.real_disk_gb} GiB, and the ledger says {one.entry.disk_gb}"
        elif one.kind == "data_disks":
            sizes = "; ".join(one.disk_problems)
        elif one.kind == "hardware":
            sizes = "its domain has other cores, huge pages or devices than its charge"
        rows.append(dict(zip(columns, (one.node.name, one.kind, one.uuid, one.name, *states, sizes), strict=True)))
    _print_domains(cli.output, rows, columns, "differences", found.unanswered)
    if found.unanswered or any(one.kind != "foreign" for one in found.differences):
        raise Exit(REFUSED)


@app.command()
def backup(
    cli: CliContext,
    folder: Annotated[Path, Argument(help="The folder of the archives")],
    keep: Annotated[int, Option(min=1, help="The number of this host's archives that stay")] = 7,
    config: Config = None,
) -> None:
    """Write an archive with a dump of the ledger, its format and the admin key. Then remove the oldest ones."""
    from fleet.services.audit import backups

    key_file = Path(settings_of(config).admin_key_file)
    now = datetime.now(UTC)
    with open_database(config, any_format=True) as database:
        path = backups.take(database, folder, admin_key_file=key_file, host=platform.node(), now=now, keep=keep)
    cli.output.record({"archive": str(path)})


@app.command()
def load_backup(
    cli: CliContext,
    archive: Annotated[Path, Argument(help="A file that `fleet ctl backup` wrote")],
    stopped: Annotated[bool, Option("--daemons-stopped", help="Confirm that no daemon of fleet runs")] = False,
    revocations: restored_keys.Revocations = None,
    config: Config = None,
) -> None:
    """Replace the database with a backup, upgrade its schema, and do what `after-restore` does."""
    from fleet.services.audit import backups
    from fleet.services.audit.after_backup import discard_open_work, require_no_reconciler

    if not stopped:
        raise Misused("this replaces the whole database", "stop all daemons, then add --daemons-stopped")
    other_copies = restored_keys.read_copies(revocations)
    with open_database(config, any_format=True) as database:
        require_no_reconciler(database)
        manifest = backups.load(database, archive, Path(settings_of(config).admin_key_file), other_copies)
        restored_keys.replay_revocations(database, config, other_copies)
        rows = discard_open_work(database, operator())
    cli.output.text(f"loaded the backup that {manifest.host} took at {manifest.taken_at}")
    cli.output.listing(rows, ("ended", "node", "uuid", "name"), title="tasks and operations")


@app.command()
def after_restore(
    cli: CliContext,
    stopped: Annotated[bool, Option("--daemons-stopped", help="Confirm that no daemon of fleet runs")] = False,
    revocations: restored_keys.Revocations = None,
    config: Config = None,
) -> None:
    """End the open work of a restored backup, and repeat the later revocations. Run it before any daemon starts."""
    from fleet.services.audit.after_backup import discard_open_work, require_no_reconciler

    if not stopped:
        raise Misused("this ends all open work without undoing it", "stop all daemons, then add --daemons-stopped")
    other_copies = restored_keys.read_copies(revocations)
    with open_database(config) as database:
        require_no_reconciler(database)
        restored_keys.replay_revocations(database, config, other_copies)
        rows = discard_open_work(database, operator())
    cli.output.listing(rows, ("ended", "node", "uuid", "name"), title="tasks and operations")


@app.command()
def rebuild_ledger(
    cli: CliContext,
    dry_run: Annotated[bool, Option("--dry-run", help="Only list what would be restored")] = False,
    exit_code: ExitCode = False,
    config: Config = None,
) -> None:
    """Restore instances and charges from the nodes' domains, and snapshots from their manifests.

    Safe to repeat. Exits 1 if it is incomplete.
    """
    from fleet.ledger.checks import duplicate_addresses
    from fleet.services.audit import domain_audit, ledger_rebuild, rebuilt_defaults
    from fleet.services.disk_snapshots import rebuild
    from fleet.services.disk_snapshots.store import DiskSnapshotStore

    require_dry_run(exit_code=exit_code, dry_run=dry_run)
    store = DiskSnapshotStore(settings_of(config))
    with _control_context(config) as context:
        # First, because they need no node, and they bring back the records of their images.
        snapshots = list(rebuild.rebuild(context.database, store, operator(), dry_run=dry_run))
        if snapshots and not cli.output.is_json:
            cli.output.listing(snapshots, ("uuid", "name", "namespace", "instance", "result", "note"))
            cli.output.text()
        found = domain_audit.audit(context)
        steps = rebuilt_defaults.take_back(context.database, store, found, operator(), dry_run=dry_run)
        rows = list(ledger_rebuild.rebuild(context, found, operator(), dry_run=dry_run))
        _warn_of_duplicates(duplicate_addresses.known(context.database))
    columns = ("node", "uuid", "name", "namespace", "state", "result", "note")
    if cli.output.is_json:
        cli.output.json({"items": rows, "unanswered": found.unanswered, "snapshots": snapshots, "steps": steps})
    else:
        _print_domains(cli.output, rows, columns, "instances to restore", found.unanswered)
        for step in steps:
            note(step)
    if found.unanswered or any(row["result"] == "skipped" for row in (*rows, *snapshots)):
        raise Exit(REFUSED)


@app.command()
def restore_guests(
    cli: CliContext,
    instances: Annotated[
        list[str] | None, Argument(metavar="[INSTANCE]...", help="Only these; a uuid, NAMESPACE/NAME or a name")
    ] = None,
    *,
    node: Annotated[list[str] | None, node_option("Only the guests of this node; can be repeated")] = None,
    snapshot: Annotated[str | None, Option(help="For one instance: use this snapshot, not the last good one")] = None,
    disks_on: Annotated[
        str | None, Option("--disks-on", metavar="NODE", help="Use this node's copies; for guests of a removed node")
    ] = None,
    rebuild: Annotated[bool, Option("--rebuild", help="Make disks anew that no snapshot has; needs INSTANCE")] = False,
    dry_run: Annotated[bool, Option("--dry-run", help="Only list what would happen to each guest and disk")] = False,
    exit_code: ExitCode = False,
    yes: Annotated[bool, Option("--yes", help="Skip the confirmation")] = False,
    timeout: Annotated[int | None, Option(min=0, metavar="SECONDS", help="Stop waiting; the work goes on")] = None,
    config: Config = None,
) -> None:
    """Bring back the guests that their nodes lack, from the disks that have survived and the last good snapshots.

    Safe to repeat and to interrupt. Exits 1 if a guest is still missing.
    """
    from fleet import bootstrap
    from fleet.cli.snapshots import restore_guests as restoring
    from fleet.ledger.nodes import node_registry
    from fleet.model.errors import NodeNotFound
    from fleet.services.revival.revival import Order

    require_dry_run(exit_code=exit_code, dry_run=dry_run)
    if snapshot is not None and len(instances or ()) != 1:
        raise Misused("--snapshot needs exactly one instance")
    if rebuild and not instances:
        raise Misused("--rebuild gives up data, so it needs the names of the instances")
    if disks_on is not None and not instances:
        raise Misused("--disks-on needs the names of the instances")
    with _control_context(config) as control:
        database = control.database
        ctx = replace(bootstrap.with_parts(settings_of(config), database, control.wake, {}), ask=control.ask)
        for name in node or ():
            if node_registry.get(database, name, deleted=True) is None:
                raise NodeNotFound(f"there is no node {name}")
        order = Order(
            uuids=[restoring.uuid_of(database, reference) for reference in instances or ()],
            nodes=node or (),
            snapshot=snapshot,
            rebuild=rebuild,
            disks_on=disks_on,
            dry_run=dry_run,
            by=operator(),
        )
        if not dry_run and not yes:
            order = restoring.confirmed(ctx, order, cli.output)
        revivals = restoring.run(ctx, order, timeout)
    restoring.report(cli.output, revivals)
    if not restoring.is_complete(revivals):
        raise Exit(REFUSED)


def _print_domains(
    output: Output, rows: Sequence[Mapping[str, Any]], columns: Sequence[str], title: str, unanswered: Mapping[str, str]
) -> None:
    if output.is_json:
        output.json({"items": rows, "unanswered": unanswered})
        return
    output.listing(rows, columns, title=f"{title} on the nodes that answered" if unanswered else title)
    for name, cause in unanswered.items():
        note(f"node {name} was not compared: {cause}")


@contextmanager
def _control_context(config: Path | None) -> Iterator["ControlContext"]:
    """Connect to the database and, through Redis, to the nodes' workers."""
    from fleet.queue.connection import connect
    from fleet.queue.jobs import WakeUps
    from fleet.queue.questions import Questions
    from fleet.services.access import node_releases
    from fleet.services.base.configuration import Configuration
    from fleet.services.base.context import ControlContext
    from fleet.services.base.wake import Wake

    url = settings_of(config, "DATABASE_URL", "REDIS_URL").redis_url
    with open_database(config) as database, connect(url, blocking=True) as client:
        wake = Wake(WakeUps(client))
        configuration = Configuration(database, time.monotonic)
        questions = Questions(client, ANSWER_SECONDS)
        ask = partial(node_releases.ask_own, database, questions.ask)
        yield ControlContext(database, configuration, ask, wake, lambda: str(uuid4()))
        wake.flush(WAKE_SECONDS_MAX)

"""`fleet ctl audit-domains` and `rebuild-ledger`: they ask the nodes' workers, so they need `REDIS_URL` too."""

from __future__ import annotations

import time
import uuid
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer

from fleet.cli.commands.asking import shell_of
from fleet.cli.commands.settings import database_of, operator, settings_of
from fleet.cli.outcome import Misused
from fleet.cli.output import Output, note

if TYPE_CHECKING:
    from fleet.services.recovery.node_questions import ControlContext

Config = Annotated[Path | None, typer.Option(help="The configuration file; default /etc/sf/config")]
WAKE_SECONDS: Final = 5


def audit_domains(
    ctx: typer.Context,
    *,
    node: Annotated[str | None, typer.Option(help="Only this node")] = None,
    adopt: Annotated[
        str | None, typer.Option(metavar="DOMAIN", help="Charge this domain to the node that has it")
    ] = None,
    delete: Annotated[str | None, typer.Option(metavar="DOMAIN", help="Delete this domain without a charge")] = None,
    release: Annotated[
        str | None, typer.Option(metavar="INSTANCE", help="Release this charge without a domain")
    ] = None,
    config: Config = None,
) -> None:
    """List domains without a charge and charges without a domain, or repair one. Exits 1 when it lists a fault."""
    from fleet.services.recovery import domain_audit

    repairs = [wanted for wanted in (adopt, delete, release) if wanted is not None]
    if len(repairs) > 1:
        raise Misused("--adopt, --delete and --release repair one difference at a time; give one of them")
    output = shell_of(ctx).output
    with _context(config) as context:
        # A delete has to know of copies on other nodes.
        found = domain_audit.audit(context, node if delete is None else None)
        if repairs:
            one = found.one(repairs[0], node, has_domain=release is None)
            if adopt is not None:
                domain_audit.adopt_domain(context, one, operator())
                done = {"result": "adopted"}
            elif release is not None:
                domain_audit.release_charge(context, one, operator())
                done = {"result": "released"}
            else:
                clean = domain_audit.delete_domain(context, found, one, operator())
                done = {"result": "deleting", "disks": "kept" if clean.step else "deleted", "operation_id": clean.uuid}
            output.record({"node": one.node.name, "uuid": one.uuid, "name": one.name, **done})
            return
    columns = ("node", "difference", "uuid", "name", "domain_state", "instance_state")
    values = [
        (one.node.name, one.kind, one.uuid, one.name, one.domain and one.domain.state, one.entry and one.entry.state)
        for one in found.differences
    ]
    _show(output, [dict(zip(columns, row, strict=True)) for row in values], columns, "differences", found.unanswered)
    if found.unanswered or any(one.kind != "foreign" for one in found.differences):
        raise typer.Exit(1)


def rebuild_ledger(
    ctx: typer.Context,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Only list what would be restored")] = False,
    config: Config = None,
) -> None:
    """Restore instances and charges from the nodes' domains; safe to run again. Exits 1 when it is incomplete."""
    from fleet.services.recovery import domain_audit

    with _context(config) as context:
        found = domain_audit.audit(context)
        rows = list(domain_audit.rebuild(context, found, operator(), dry_run=dry_run))
    columns = ("node", "uuid", "name", "namespace", "state", "result", "note")
    _show(shell_of(ctx).output, rows, columns, "instances to restore", found.unanswered)
    if found.unanswered or any(row["result"] == "skipped" for row in rows):
        raise typer.Exit(1)


def _show(
    output: Output, rows: Sequence[Mapping[str, Any]], columns: Sequence[str], title: str, unanswered: Mapping[str, str]
) -> None:
    if output.form == "json":
        output.json({"items": rows, "unanswered": unanswered})
        return
    output.listing(rows, columns, title=f"{title} on the nodes that answered" if unanswered else title)
    for name, why in unanswered.items():
        note(f"node {name} was not compared: {why}")


@contextmanager
def _context(config: Path | None) -> Iterator[ControlContext]:
    from fleet.queue.connection import connect
    from fleet.queue.jobs import WakeUps
    from fleet.queue.questions import Questions
    from fleet.services.recovery.node_questions import ControlContext
    from fleet.services.runtime.configuration import Configuration
    from fleet.services.worker.wake import Wake

    url = settings_of(config, "DATABASE_URL", "REDIS_URL").redis_url
    with database_of(config) as database, connect(url, blocking=True) as client:
        wake, configuration = Wake(WakeUps(client)), Configuration(database, time.monotonic)
        yield ControlContext(database, configuration, Questions(client).ask, wake, lambda: str(uuid.uuid4()))
        wake.flush(WAKE_SECONDS)

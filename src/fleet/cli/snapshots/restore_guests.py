"""The steps of `fleet ctl restore-guests`: ask, queue the revivals, wait for them, and report."""

from collections.abc import Sequence
from dataclasses import asdict, replace
from typing import Final
from uuid import UUID

from fleet.cli.printing.output import Output, note
from fleet.cli.printing.question import confirm_loss
from fleet.ledger.db.database import Database
from fleet.ledger.records import instances, short_ids
from fleet.model.access.reach import Reach
from fleet.model.errors import Conflict, NotFound
from fleet.model.storage.disk_actions import DiskAction
from fleet.names import qualified
from fleet.services.base.context import Context
from fleet.services.revival.revival import Order, Outcome, Revival, follow, revive_guests

POLL_SECONDS: Final = 1.0
ASK_AGAIN_SECONDS: Final = 3.0
PATIENCE_SECONDS: Final = 180.0  # for the guests that wait; a pool that has come back needs a sample of its node
NAMESAKES_MAX: Final = 10
COLUMNS: Final = ("instance", "node", "state", "starts", "snapshot", "disks")


def uuid_of(db: Database, reference: str) -> str:
    """`reference` is a uuid, a short id, `NAMESPACE/NAME`, or a name in any namespace."""
    namespace, _, name = reference.rpartition("/")
    found = instances.listing(db, Reach.of(namespace or None), NAMESAKES_MAX, name=name)
    if not found:
        uuid = reference if _is_uuid(reference) else short_ids.whole_id(db, "instance", reference)
        found = instances.listing(db, None, 1, uuids=[uuid]) if uuid else []
    if not found:
        raise NotFound(f"there is no instance {reference}", missing="instance")
    if len(found) > 1:
        listed = ", ".join(f"{instance.uuid} in {instance.namespace}" for instance in found)
        raise Conflict(f"several instances have the name {reference}; give a uuid: {listed}")
    return found[0].uuid


def _is_uuid(text: str) -> bool:
    try:
        return str(UUID(text)) == text
    except ValueError:
        return False


def confirmed(ctx: Context, order: Order, output: Output) -> Order:
    """Show the plan, and return an order for the guests in it."""
    planned = revive_guests(ctx, replace(order, dry_run=True))
    if all(revival.state is Outcome.BLOCKED for revival in planned):
        return replace(order, dry_run=True)
    if output.is_human:
        report(output, planned)
    loss = "a restored disk lacks what was written since its snapshot"
    if order.rebuild:
        loss += ", and a rebuilt or blank disk lacks all its data"
    confirm_loss(loss, "Bring these guests back?")
    return replace(order, uuids=[revival.uuid for revival in planned])


def run(ctx: Context, order: Order, timeout_seconds: int | None) -> list[Revival]:
    """Return when no revival is under way, or after the timeout. The revivals go on without this process."""
    began = ctx.elapsed()
    revivals = {revival.uuid: revival for revival in revive_guests(ctx, order)}
    asked_at = ctx.elapsed()
    patient_until = asked_at + PATIENCE_SECONDS
    shown = ""
    while not order.dry_run:
        for revival in _having(revivals, Outcome.RESTORING):
            revivals[revival.uuid] = follow(ctx.database, revival)
        waiting = [revival.uuid for revival in _having(revivals, Outcome.WAITING)]
        if waiting and ctx.elapsed() - asked_at >= ASK_AGAIN_SECONDS:
            again = {revival.uuid: revival for revival in revive_guests(ctx, replace(order, uuids=waiting, nodes=()))}
            # A guest that is no longer listed was there all along, or its instance was deleted.
            revivals = {uuid: revival for uuid, revival in revivals.items() if uuid not in waiting} | again
            asked_at = ctx.elapsed()
        restoring = _having(revivals, Outcome.RESTORING)
        may_pass = bool(_having(revivals, Outcome.WAITING)) and ctx.elapsed() < patient_until
        is_late = timeout_seconds is not None and ctx.elapsed() - began >= timeout_seconds
        if is_late or not (restoring or may_pass):
            break
        status = f"{len(_having(revivals, Outcome.RESTORED))} of {len(revivals)} guests are back"
        if status != shown:
            note(f"{status}; `fleet operation list` shows the progress")
            shown = status
        ctx.sleep(POLL_SECONDS)
    return sorted(revivals.values(), key=lambda revival: (revival.namespace, revival.name))


def _having(revivals: dict[str, Revival], state: Outcome) -> list[Revival]:
    return [revival for revival in revivals.values() if revival.state is state]


def is_complete(revivals: Sequence[Revival]) -> bool:
    return all(revival.state in {Outcome.PLANNED, Outcome.RESTORED} for revival in revivals)


def report(output: Output, revivals: Sequence[Revival]) -> None:
    if output.is_json:
        output.json({"guests": [asdict(revival) for revival in revivals]})
        return
    rows = []
    for revival in revivals:
        disks = ", ".join(f"{name}: {action}" for name, action in revival.disks.items())
        rows.append({**asdict(revival), "instance": qualified(revival.namespace, revival.name), "disks": disks})
    output.listing(rows, COLUMNS if output.is_human else (*COLUMNS, "note"), title="missing guests")
    for row in rows:
        if row["note"]:
            output.text("{instance}: {note}".format_map(row))
    for revival in revivals:
        name = qualified(revival.namespace, revival.name)
        for warning in revival.warnings:
            output.text(f"{name}: {warning}")
        if {DiskAction.KEPT, DiskAction.RESTORED} <= set(revival.disks.values()):
            output.text(f"{name}: its restored disks are older than those that have survived")

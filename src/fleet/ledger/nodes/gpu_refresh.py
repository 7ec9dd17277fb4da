"""Updates a node's GPU inventory from its report. The caller holds the node's capacity row.

A known unit keeps its binding. A unit that is no longer reported is marked missing, and is not free until it returns.
A uuid is unique in the fleet, so a unit that another node still has is a conflict.
"""

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, fields, replace

from sqlalchemy import Connection

from fleet.ledger.capacity import gpus, holdings
from fleet.ledger.capacity.gpus import HeldUnit, NodeGpus
from fleet.ledger.db.statements import Record, Sql, each, to_json
from fleet.ledger.nodes import kept_devices
from fleet.ledger.records import events
from fleet.model.access.actor import FLEET, Actor
from fleet.model.capacity.supply import CounterKey
from fleet.model.errors import Conflict, InvalidRequest
from fleet.model.hardware.gpu_inventory import (
    Form,
    GpuRequest,
    choose,
    form_of,
    name_of,
    without_groups,
    without_processes,
)
from fleet.model.hardware.gpu_report import HELD_BY, ReportedUnit, Unit, backend_problem, duplicate_uuids, unit_problem

EVENT_UUIDS_MAX = 32
MISSING_KEPT_US = 30 * 86_400 * 1_000_000  # every new partitioning of a card creates new uuids

_REPORTED = [field.name for field in fields(ReportedUnit) if field.name != "uuid"]
UPDATE = Sql(f"""
    UPDATE node_gpus SET {each("# = :#", _REPORTED)}, position = :position, missing = 0, updated_at = {{now}}
    WHERE uuid = :uuid AND node_id = :node_id
""")
INSERT = Sql(f"""
    INSERT {{ignore}} INTO node_gpus (uuid, node_id, position, {each("#", _REPORTED)}, updated_at)
    VALUES (:uuid, :node_id, :position, {each(":#", _REPORTED)}, {{now}})
""")
# For a card that was moved to another machine. This is safe without the old node's lock: a missing unit cannot be
# bound, and every other write of a unit names its node, so the second of two writers matches no row.
TAKE_OVER = Sql("""
    UPDATE node_gpus SET node_id = :node_id, updated_at = {now}
    WHERE uuid = :uuid AND node_id = :old_node_id AND missing = 1 AND bound_to IS NULL
""")
ELSEWHERE = Sql("""
    SELECT g.uuid, g.node_id, n.name, g.bound_to FROM node_gpus g JOIN nodes n ON n.id = g.node_id
    WHERE g.node_id <> :node_id AND g.uuid IN :uuids ORDER BY g.uuid
""")
MARK_MISSING = Sql("UPDATE node_gpus SET missing = 1, updated_at = {now} WHERE uuid = :uuid AND node_id = :node_id")
DELETE_MISSING = Sql("""
    DELETE FROM node_gpus WHERE node_id = :node_id AND missing = 1 AND bound_to IS NULL AND kept_for = ''
        AND updated_at < {now} - :age_us
""")
WITHDRAW_ALL = Sql("UPDATE node_gpus SET missing = 1, bound_to = NULL, updated_at = {now} WHERE node_id = :node_id")
DELETE_UNKEPT = Sql("DELETE FROM node_gpus WHERE node_id = :node_id AND kept_for = ''")
# The node's row guards its charges. A locking read could scan the table, and wait for those of other nodes.
COUNTED = Sql("SELECT * FROM charges WHERE node_id = :node_id AND gpus_counted > 0 ORDER BY id")
CLEAR_COUNTED = Sql("UPDATE charges SET gpus_counted = 0 WHERE id = :id")
Units = Mapping[str, HeldUnit]


@dataclass(frozen=True, slots=True, kw_only=True)
class GpuListing:
    """All cards and all slices of a node. None leaves the known ones unchanged."""

    cards: Sequence[ReportedUnit] | None = None
    slices: Sequence[ReportedUnit] | None = None
    unseen_addresses: Collection[str] = ()  # of cards that are on the bus, but that the driver cannot report
    strict: bool = False  # a problem raises `InvalidRequest` or `Conflict`; otherwise only that unit is skipped
    by: Actor


def refresh(conn: Connection, node: Record, report: GpuListing) -> list[str]:
    """Store a report for a row of `nodes`. Return the problems of the skipped units."""
    if report.cards is None and report.slices is None:
        return []
    of_node = gpus.of_node(conn, node["id"])
    known = {unit.uuid: unit for unit in of_node.units}
    wanted, problems = _validate(node, report, known)
    wanted = {**_unseen_cards(of_node, report), **wanted}
    if problems and report.strict:
        errors = [{"field": "gpus", "message": text} for text in problems]
        raise InvalidRequest(f"gpus: {'; '.join(problems)}", errors=errors)
    conflicts = _take_over(conn, node, sorted(wanted.keys() - known.keys()), report.by)
    changes: dict[str, list[str]] = {"added": [], "changed": [], "gone": []}
    # In uuid order, so that two reports cannot deadlock.
    for uuid in sorted(wanted.keys() - conflicts.keys()):
        unit = wanted[uuid]
        if uuid in known and replace(known[uuid], bound_to=None, kept_for="") == unit:
            continue
        values = {name: getattr(unit.reported, name) for name in _REPORTED}
        details = to_json(dict(sorted(unit.reported.details.items())))
        values.update(uuid=uuid, node_id=node["id"], position=unit.position, details=details)
        if UPDATE.run(conn, values).rowcount or INSERT.run(conn, values).rowcount:
            changes["changed" if uuid in known else "added"].append(uuid)
        else:
            conflicts[uuid] = "was reported by another node at the same moment"
    messages = [f"{uuid!r} {conflicts[uuid]}; {node['name']!r} reports it too" for uuid in sorted(conflicts)]
    if conflicts and report.strict:
        raise Conflict("; ".join(messages), gpus=sorted(conflicts))
    for uuid in sorted(known.keys() - wanted.keys()):
        listed = report.cards if known[uuid].reported.unit is Unit.CARD else report.slices
        if listed is not None and not known[uuid].missing:
            MARK_MISSING.run(conn, uuid=uuid, node_id=node["id"])
            changes["gone"].append(uuid)
    if changes["added"]:
        kept_devices.mark_new_cards(conn, node["id"], changes["added"])
    if any(changes.values()):
        DELETE_MISSING.run(conn, node_id=node["id"], age_us=MISSING_KEPT_US)
        counts = {kind: len(uuids) for kind, uuids in changes.items()}
        lists = {f"{kind}_uuids": uuids[:EVENT_UUIDS_MAX] for kind, uuids in changes.items()}
        events.record(conn, "node", node["name"], "gpu inventory changed", {**counts, **lists}, by=report.by)
        for uuid in changes["gone"] + changes["changed"]:
            _notify_instance(conn, node["name"], known[uuid], wanted.get(uuid))
        _bind_counted(conn, node)
    return problems + messages


def _validate(node: Record, report: GpuListing, known: Units) -> tuple[Units, list[str]]:
    """Return the valid units by uuid, and the problems of the report."""
    name = node["name"]
    reported = [*enumerate(report.cards or ()), *enumerate(report.slices or ())]
    if reported and (problem := backend_problem(node["backend"])):
        return {}, [f"node {name!r}: {problem}"]
    uuids = {str(index): unit.uuid for index, (_, unit) in enumerate(reported)}
    duplicates = dict.fromkeys(uuids[index] for index in duplicate_uuids(uuids))
    problems = [f"{uuid!r} appears twice in the report of {name!r}" for uuid in duplicates]
    wanted: dict[str, HeldUnit] = {}
    for position, unit in reported:
        if problem := unit_problem(unit):
            problems.append(f"node {name!r}: {problem}")
        elif unit.uuid not in wanted:
            wanted[unit.uuid] = HeldUnit(reported=replace(unit, profile=unit.profile.lower()), position=position)
    # A card with slices is in MIG mode whatever the report says, or it could be allocated in addition to its slices.
    for uuid, held in sorted((known if report.slices is None else wanted).items()):
        parent = held.reported.parent_gpu_uuid
        card = wanted.get(parent, known.get(parent) if report.cards is None else None)
        if held.reported.unit is not Unit.SLICE or held.missing or card is None or card.missing:
            continue
        if card.reported.unit is Unit.CARD and not card.reported.mig_mode:
            wanted[parent] = HeldUnit(reported=replace(card.reported, mig_mode=True), position=card.position)
            problems.append(f"{parent!r} of {name!r} must be in MIG mode: {uuid!r} is a slice of it")
    return wanted, problems


def _unseen_cards(known: NodeGpus, report: GpuListing) -> Units:
    """Return the cards that guests have taken from the driver. After a restart, the node lacks their uuids."""
    if not report.unseen_addresses:
        return {}
    bound = {unit.uuid for unit in known.units if unit.bound_to}
    passed = known.inventory().with_rest_of_groups(bound)
    unseen = {}
    for card in known.units:
        was_replaced = card.missing and card.uuid not in bound
        if card.uuid in passed and card.address in report.unseen_addresses and not was_replaced:
            details = {name: text for name, text in card.reported.details.items() if name != HELD_BY}
            unseen[card.uuid] = HeldUnit(reported=replace(card.reported, details=details), position=card.position)
    return unseen


def _take_over(conn: Connection, node: Record, uuids: Sequence[str], by: Actor) -> dict[str, str]:
    """Take unbound units that are missing on other nodes. Return the conflicts with other nodes, by uuid."""
    conflicts = {}
    for row in ELSEWHERE.run(conn, uuids=uuids, node_id=node["id"]).all() if uuids else ():
        if TAKE_OVER.run(conn, uuid=row.uuid, node_id=node["id"], old_node_id=row.node_id).rowcount:
            payload = {"gpu": row.uuid, "from": row.name, "to": node["name"]}
            for name in (row.name, node["name"]):
                events.record(conn, "node", name, "gpu moved to another node", payload, by=by)
        else:
            binding = f", bound to instance {row.bound_to}" if row.bound_to else ""
            conflicts[row.uuid] = f"belongs to node {row.name!r}{binding}"
    return conflicts


def _notify_instance(conn: Connection, node: str, before: HeldUnit, after: HeldUnit | None) -> None:
    if before.bound_to is None:
        return
    payload = {"gpu": before.uuid, "node": node, "instance": before.bound_to}
    if after is None:
        _record_on_both(conn, "instance bound to a gpu that is gone", payload, "error")
        return
    if before.missing:
        _record_on_both(conn, "gpu of an instance is back", payload, "info")
    if after.reported.mig_mode and not before.reported.mig_mode:
        _record_on_both(conn, "instance bound to a gpu that is cut into slices", payload, "error")


def _bind_counted(conn: Connection, node: Record) -> None:
    """Bind units to charges that took their GPUs from a pool, so that those GPUs are not allocated a second time."""
    for row in COUNTED.run(conn, node_id=node["id"]).all():
        inventory = without_processes(gpus.of_node(conn, row.node_id).inventory())
        request = GpuRequest(row.gpus_counted, row.gpu_kind, row.gpu_profile, row.namespace)
        if form_of(inventory, request) not in {Form.DEVICES, Form.MIG_INSTANCES}:
            continue
        any_kind = replace(request, kind="")
        # The instance uses some cards already, so sharing a group is better than leaving those free.
        uuids = (
            choose(inventory, request)
            or choose(inventory, any_kind)
            or choose(without_groups(inventory), any_kind)
            or ()
        )
        payload = {"node": node["name"], "instance": row.instance_uuid, "gpus": request.count, "gpu_uuids": uuids}
        if uuids and gpus.bind(conn, row.node_id, row.instance_uuid, uuids):
            gpus.keep(conn, row.node_id, inventory, uuids, row.namespace)
            CLEAR_COUNTED.run(conn, id=row.id)
            counted = CounterKey(row.node_id, name_of(request.profile))
            holdings.give_back(conn, row.instance_uuid, Counter({counted: request.count}))
            message = "counted gpus of an instance are bound to cards"
            events.record(conn, "instance", row.instance_uuid, message, payload, "warning", by=FLEET)
        else:
            _record_on_both(conn, "counted gpus of an instance match no free cards", payload, "error")


def _record_on_both(conn: Connection, message: str, payload: Record, level: str) -> None:
    for kind in ("instance", "node"):
        events.record(conn, kind, payload[kind], message, payload, level, by=FLEET)

"""What a move or a change of tags does to the constraints of other instances, and the events that record it."""

import json
from collections.abc import Iterable
from dataclasses import replace

from sqlalchemy import Connection

from fleet.ledger.capacity import locked_rules
from fleet.ledger.capacity.rule_scope import Change
from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Source, Sql
from fleet.ledger.records.control_plane import cluster_config
from fleet.ledger.records.events import Event
from fleet.ledger.records.instance_queries import watches
from fleet.model.access.actor import FLEET, Actor
from fleet.model.capacity.admission import Charge
from fleet.model.scheduling.neighbour_rules import Break

BREAKS = "instance breaks a constraint of a neighbour"
BROKEN = "constraint broken by a neighbour"
RECORDED = Sql(f"""
    SELECT payload FROM events
    WHERE object_type = 'instance' AND object_id = :uuid AND message = '{BREAKS}' AND at >= :since ORDER BY id
""")


def left_behind(conn: Connection, stays: Charge, began_us: int) -> list[Event]:
    """Return the events for what the end of a move breaks, except those that its beginning has recorded.

    A neighbour may have come to rely on it meanwhile: on its destination, or on its source as the move was reserved.
    """
    before = watches.get(conn, stays.instance_uuid)
    if before is None or not before.tags:
        return []
    change = Change(
        uuid=before.uuid,
        namespace=stays.namespace,
        node_id=stays.node_id,
        tags=before.tags,
        before=before,
        with_rules=cluster_config.load(conn).enforces_rules,
    )
    breaks = [broken for broken in newly_broken(conn, change, lock=False) if not broken.by_arrival]
    if not breaks:
        return []
    known = recorded(conn, before.uuid, since_us=began_us)
    return events_of(before.uuid, before.name, [broken for broken in breaks if broken not in known], by=FLEET)


def newly_broken(conn: Connection, change: Change, *, lock: bool) -> list[Break]:
    """Call this before the change is written. With `lock`, a locked node of a topology rolls it back with `Busy`."""
    change = replace(change, spares_watchers=lock)
    return locked_rules.around(conn, change).breaks(change)


def foreseen(db: Database, change: Change) -> list[Break]:
    """Return what a change would break, for a dry run."""
    with db.read() as conn:
        return newly_broken(conn, change, lock=False)


def events_of(uuid: str, name: str, breaks: Iterable[Break], by: Actor) -> list[Event]:
    """Return an event on both instances for each constraint that the instance `uuid` breaks."""
    found = []
    for broken in breaks:
        common = {"rule": broken.constraint, "cause": "arrival" if broken.by_arrival else "departure"}
        about_watcher = {"instance": broken.instance, "name": broken.name, **common}
        found.append(Event("instance", uuid, BREAKS, about_watcher, "warning", by=by))
        about_cause = {"instance": uuid, "name": name, **common}
        found.append(Event("instance", broken.instance, BROKEN, about_cause, "warning", by=by))
    return found


def recorded(source: Source, uuid: str, *, since_us: int = 0) -> list[Break]:
    """Return what an instance has broken, from its events."""
    payloads = map(json.loads, RECORDED.scalars(source, uuid=uuid, since=since_us))
    return [
        Break(
            instance=payload["instance"],
            constraint=payload["rule"],
            by_arrival=payload["cause"] == "arrival",
            name=payload["name"],
        )
        for payload in payloads
    ]

"""The conditions that the leading reconciler tracks, and the operators' mutes."""

from collections.abc import Mapping
from dataclasses import asdict
from typing import Final

from sqlalchemy import Connection

from fleet.ledger.db.statements import Batch, Record, Source, Sql, each
from fleet.ledger.records import events
from fleet.ledger.records.access import namespaces
from fleet.model.access.actor import Actor
from fleet.model.base.timestamps import iso
from fleet.model.conditions.condition import Condition, ConditionKind, Severity
from fleet.model.conditions.notification import Tracked
from fleet.model.expected_values import Values, require_as_expected
from fleet.names import SYSTEM

_CHANGING: Final = (
    "severity",
    "object",
    "sentence",
    "next_step",
    "is_planned",
    "started_at",
    "counts_from",
    "ended_at",
    "told",
    "told_at",
)
ALL = Sql("SELECT * FROM conditions")
SAVE = Sql(f"""
    INSERT INTO conditions (id, {each("#", _CHANGING)}) VALUES (:id, {each(":#", _CHANGING)})
    {{or_update}} {each("# = :#", _CHANGING)}
""")
FORGET = Sql("DELETE FROM conditions WHERE id IN :ids")
MUTES = Sql("SELECT id, ends_at FROM condition_mutes WHERE ends_at > {now}")
MUTE = Sql("""
    INSERT INTO condition_mutes (id, ends_at) VALUES (:id, {now} + :seconds * 1000000)
    {or_update} ends_at = {now} + :seconds * 1000000
""")
FORGET_MUTES = Sql("DELETE FROM condition_mutes WHERE ends_at <= {now}")


def histories(source: Source) -> dict[str, Tracked]:
    """Return them by id."""
    return {row["id"]: _tracked(row) for row in ALL.all(source)}


def present(source: Source) -> dict[str, Condition]:
    """Return those that have not ended, by id."""
    return {
        condition_id: tracked.condition
        for condition_id, tracked in histories(source).items()
        if tracked.ended_at is None
    }


def _tracked(row: Record) -> Tracked:
    kind, _, key = row["id"].partition(":")
    condition = Condition(
        kind=ConditionKind(kind),
        key=key,
        severity=Severity(row["severity"]),
        object=row["object"],
        sentence=row["sentence"],
        next_step=row["next_step"],
        started_at=row["started_at"],
        is_planned=bool(row["is_planned"]),
    )
    return Tracked(
        condition=condition,
        counts_from=row["counts_from"],
        ended_at=row["ended_at"],
        told=Severity(row["told"]) if row["told"] else None,
        told_at=row["told_at"],
    )


def save_changes(conn: Connection, before: Mapping[str, Tracked], after: Mapping[str, Tracked]) -> None:
    batch = Batch(conn)
    for condition_id, tracked in after.items():
        if tracked != before.get(condition_id):
            SAVE.into(batch, asdict(tracked), **asdict(tracked.condition), id=condition_id)
    FORGET.into(batch, ids=before.keys() - after.keys())
    batch.send()


def mutes(source: Source) -> dict[str, int]:
    """Return the end of each mute that holds, by the id of its condition."""
    return {row["id"]: row["ends_at"] for row in MUTES.all(source)}


def mute(conn: Connection, condition_id: str, seconds: int, by: Actor, *, expected: Values | None = None) -> None:
    namespaces.TOUCH.run(conn, name=SYSTEM)  # a mute that does not exist yet has no row to lock
    require_as_expected(expected, {"muted_until": iso(mutes(conn).get(condition_id))})
    FORGET_MUTES.run(conn)
    MUTE.run(conn, id=condition_id, seconds=seconds)
    payload = {"condition": condition_id, "seconds": seconds}
    events.record(conn, "cluster", "cluster", "condition muted", payload, by=by)

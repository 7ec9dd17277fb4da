"""The stored descent of an instance's disk (`model/snapshots/descent.py`), and the operations that it
does not include yet.
"""

import json
from dataclasses import dataclass, fields
from typing import Final

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Source, Sql, to_json
from fleet.model.lifecycle import OperationKind, OperationState
from fleet.model.operations.operation import REPLACING_STEP, EvacuationMethod
from fleet.model.operations.operation_params import EvacuationParams, RestoreParams
from fleet.model.snapshots.descent import Descent, Span

# A restore keeps this step unless its node has proved that the disk is untouched.
MAY_HAVE_REPLACED: Final = f"""(
    (o.kind = 'restore' AND (o.state = 'done' OR o.step = '{REPLACING_STEP}'))
    OR (o.kind = 'evacuate' AND o.state = 'done'
        AND JSON_EXTRACT(o.params, '{EvacuationParams.path("keeps_root")}') IS NULL AND (
        INSTR(JSON_EXTRACT(o.params, '{EvacuationParams.path("method")}'), '{EvacuationMethod.RESTORE}') > 0
        OR INSTR(JSON_EXTRACT(o.params, '{EvacuationParams.path("method")}'), '{EvacuationMethod.REBUILD}') > 0)))"""
# One statement, because the end of an operation changes both rows.
GET = Sql(f"""
    SELECT i.descent, i.descent_at, o.kind, o.state, o.params, o.created_at, o.finished_at FROM instances i
    LEFT JOIN operations o ON o.instance_uuid = i.uuid AND o.created_at > i.descent_at AND {MAY_HAVE_REPLACED}
        [AND o.uuid <> :but]
    WHERE i.uuid = :uuid ORDER BY o.created_at DESC LIMIT 1
""")
FORGET = Sql("UPDATE instances SET descent = NULL, descent_at = {greatest}(descent_at, {now}) WHERE state <> 'deleted'")
_SPAN_FIELDS: Final = [field.name for field in fields(Span)]


@dataclass(frozen=True, slots=True)
class StoredDescent:
    descent: Descent  # empty: unknown
    as_of_us: int  # it includes the operations that were requested until then


@dataclass(frozen=True, slots=True, kw_only=True)
class Replacement:
    """An operation that has, or may have, given the instance another disk."""

    requested_at_us: int
    done_at_us: int | None  # None: the instance may have either disk
    snapshot_uuid: str | None  # None: the disk comes from the image


def get(source: Source, instance_uuid: str, but: str | None = None) -> tuple[StoredDescent, Replacement | None]:
    """Also return the latest replacement that it lacks, because that one is in doubt. The operation `but` is ignored.

    stored(0.2.0): it wrote no descent, so only its operations tell what is known of a disk's history.
    """
    row = GET.first(source, uuid=instance_uuid, but=but)
    if row is None:
        return StoredDescent((), 0), None
    stored = StoredDescent(from_column(row["descent"]), row["descent_at"])
    if row["state"] is None:
        return stored, None
    form = RestoreParams if row["kind"] == OperationKind.RESTORE else EvacuationParams
    return stored, Replacement(
        requested_at_us=row["created_at"],
        done_at_us=row["finished_at"] if row["state"] == OperationState.DONE else None,
        snapshot_uuid=form.of(json.loads(row["params"])).snapshot,
    )


def forget_all(db: Database) -> None:
    db.unit(FORGET.run)


def to_column(descent: Descent) -> str | None:
    spans = [{name: getattr(span, name) for name in _SPAN_FIELDS} for span in descent]  # `asdict` would copy each value
    return to_json(spans) if spans else None


def from_column(text: str | None) -> Descent:
    return tuple(Span(**span) for span in json.loads(text or "[]"))

"""Reads stored decisions and replays them on their stored snapshots."""

from contextlib import suppress
from typing import Any

import numpy as np

from fleet.ledger.db.database import Database
from fleet.ledger.records import decisions
from fleet.ledger.records.decisions import DecisionRow
from fleet.model.decision import Decision
from fleet.model.errors import FleetError, NotFound
from fleet.model.request import PlacementRequest, parse_stored_request
from fleet.placement.explain.guard_remedies import of_guard
from fleet.placement.pipeline import decide
from fleet.placement.snapshot import Snapshot
from fleet.placement.storage.record import (
    STORED_NODES_MAX,
    DecodedBase,
    StoredDecision,
    decode_base,
    decode_decision,
    read_neighbours,
)
from fleet.services.context import Context
from fleet.services.explaining.guard_denial import last_word


def get(ctx: Context, decision_id: str, namespace: str | None) -> DecisionRow:
    """Return a decision of the namespace (None: of any), or raise NotFound."""
    row = decisions.get(ctx.database, decision_id)
    if row is None or namespace not in {None, row.namespace}:
        raise NotFound("no such decision")
    return row


class SnapshotReader:
    """Loads the snapshots of decisions. It caches the last base, which consecutive decisions share."""

    def __init__(self, db: Database) -> None:
        self._db = db
        self._bodies: tuple[bytes, ...] = ()
        self._base: DecodedBase | None = None
        self.base_id: str | None = None
        self.bases_read = 0

    def load(self, row: DecisionRow) -> Snapshot:
        """Raises NotFound if retention has deleted the base."""
        if row.base_id != self.base_id:
            bodies = decisions.base(self._db, row.base_id) if row.base_id else ()
            if self._bodies[:1] != bodies[:1] or self._base is None:
                self._base = decode_base(bodies[0]) if bodies else None
                self.bases_read += 1
            self.base_id, self._bodies = row.base_id, bodies
        if self._base is None:
            raise NotFound(f"the snapshot of decision {row.id} is not kept any more")
        snapshot = self._base.with_changes(*self._bodies[1:], row.changes)
        if not row.neighbours:
            return snapshot
        return Snapshot(snapshot.frame.with_instances(read_neighbours(row.neighbours, snapshot.frame.roster)))


def saved_snapshot(db: Database, row: DecisionRow) -> Snapshot:
    return SnapshotReader(db).load(row)


def saved_inputs(db: Database, row: DecisionRow) -> dict[str, Any]:
    """Return what `fleet decide` needs to repeat the decision."""
    return {"snapshot": saved_snapshot(db, row).to_json(), "request": row.request, "seed": row.seed}


def readable_request(body: Any) -> PlacementRequest | None:
    """Return None for a request that an older version accepted and this one does not."""
    with suppress(FleetError):
        return parse_stored_request(body)
    return None


def replay(db: Database, row: DecisionRow, snapshot: Snapshot | None = None) -> Decision:
    return decide(parse_stored_request(row.request), snapshot or saved_snapshot(db, row), row.seed)


def try_replay(db: Database, row: DecisionRow, snapshot: Snapshot | None = None) -> Decision | str:
    """Return the replayed decision if it matches the record, else the reason why only the record can be shown."""
    try:
        decision = replay(db, row, snapshot)
    except (FleetError, ValueError, KeyError) as problem:
        return str(problem)
    if difference(decode_decision(row.record), decision):
        return f"replaying with this version gives a different result; showing the record of version {row.version}"
    return decision


def difference(stored: StoredDecision, replayed: Decision) -> str:
    """Describe the first difference between two results, if any. Wording is not compared."""
    for name in ("outcome", "code", "stage", "transient", "strategy", "seed", "node_count", "counts"):
        old, new = getattr(stored, name), str(replayed.outcome) if name == "outcome" else getattr(replayed, name)
        if old != new:
            return f"{name} was {old!r} and is {new!r}"
    ranked = replayed.ranked_indices
    if stored.ranked_count != len(ranked) or not np.array_equal(stored.ranked, ranked[:STORED_NODES_MAX]):
        return "the order of the ranked nodes differs"
    for stage, reasons in replayed.evidence.masks().items():
        for reason, mask in reasons.items():
            if not np.array_equal(mask, stored.dropped[stage][reason]):
                return f"other nodes are dropped at {stage} for {reason}"
    return ""


def record(ctx: Context, row: DecisionRow) -> dict[str, Any]:
    """Return the record; for a refusal with figures and remedies. Without the snapshot, nodes appear as indexes."""
    stored = decode_decision(row.record)
    try:
        snapshot = saved_snapshot(ctx.database, row)
    except NotFound:
        return stored.as_dict(None)
    form = stored.as_dict(snapshot.frame.roster.names)
    if row.outcome != "refused" or isinstance(decision := try_replay(ctx.database, row, snapshot), str):
        return form
    if decision.refused:
        form["figures"] = {}
        for stage in decision.stages:
            for at in stage.dropped_indices[: STORED_NODES_MAX - len(form["figures"])]:
                form["figures"][stage.names[at]] = {"stage": stage.name, **stage.reason_of(int(at))}
    request = parse_stored_request(row.request)
    found = of_guard(request, snapshot, decision, last_word(row.code, request, row.walk))
    return {**form, "remedies": [remedy.as_dict() for remedy in found]}

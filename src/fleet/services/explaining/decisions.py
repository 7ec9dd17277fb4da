"""Reads and replays stored decisions, and exports the inputs for `fleet decide`."""

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any

import numpy as np

from fleet.ledger.capacity import charge_export
from fleet.ledger.db.database import Database
from fleet.ledger.records import instances
from fleet.ledger.records.history import decisions
from fleet.ledger.records.history.decisions import DecisionRow, DecisionSummary
from fleet.model.errors import FleetError, NoSuch, NotFound
from fleet.model.request import PlacementRequest, parse_stored_request
from fleet.model.scheduling.decision import Decision
from fleet.model.scheduling.walk_outcome import WalkOutcome
from fleet.placement.cluster_view import ClusterView
from fleet.placement.explain.brief import brief_of
from fleet.placement.formats import record as codec
from fleet.placement.instances import InstanceIndex, InstanceRecord
from fleet.placement.pipeline import decide
from fleet.services.base.context import Context
from fleet.services.scheduling.advice import remedies_for
from fleet.services.scheduling.walk_events import final_note


def get(ctx: Context, decision_id: str, namespace: str | None) -> DecisionRow:
    """Return a decision of the namespace (None: of any), or raise NotFound."""
    row = decisions.get(ctx.database, decision_id)
    if row is None or namespace not in {None, row.namespace}:
        raise NoSuch("decision")
    return row


def instance_names(db: Database, rows: Sequence[DecisionSummary]) -> dict[str, str | None]:
    """Return the current name of each decision's instance. A refused create has only the name that it asked for."""
    current = instances.names_by_uuid(db, {row.instance_uuid for row in rows if row.instance_uuid})
    names = {row.id: current[row.instance_uuid] for row in rows if row.instance_uuid in current}
    return {**names, **decisions.requested_names(db, [row.id for row in rows if row.id not in names])}


class ViewReader:
    """Loads the cluster views of decisions. It caches the last base, which consecutive decisions share."""

    def __init__(self, db: Database) -> None:
        self._db = db
        self._bodies: tuple[bytes, ...] = ()
        self._base: codec.DecodedBase | None = None
        self.base_id: str | None = None
        self.bases_read = 0

    def load(self, row: DecisionRow) -> ClusterView:
        """Raises NotFound if retention has deleted the base."""
        if row.base_id != self.base_id:
            bodies = decisions.base(self._db, row.base_id) if row.base_id else ()
            if self._bodies[:1] != bodies[:1] or self._base is None:
                self._base = codec.decode_base(bodies[0]) if bodies else None
                self.bases_read += 1
            self.base_id = row.base_id
            self._bodies = bodies
        if self._base is None:
            raise NotFound(f"the cluster view of decision {row.id} is not kept any more")
        view = self._base.with_changes(*self._bodies[1:], row.changes)
        if row.mix:
            view = ClusterView(view.frame.with_mix(codec.decode_mix(row.mix)))
        if not row.neighbours:
            return view
        return ClusterView(view.frame.with_instances(codec.read_neighbours(row.neighbours, view.frame.nodes)))


def saved_inputs(db: Database, row: DecisionRow) -> dict[str, Any]:
    """Return what `fleet decide` needs to repeat the decision."""
    return {"snapshot": ViewReader(db).load(row).to_json(), "request": row.request, "seed": row.seed}


def readable_request(body: Any) -> PlacementRequest | None:
    """Return None for a request that an older version accepted and this one does not."""
    with suppress(FleetError):
        return parse_stored_request(body)
    return None


def replay(db: Database, row: DecisionRow, view: ClusterView | None = None) -> Decision:
    return decide(parse_stored_request(row.request), view or ViewReader(db).load(row), row.seed)


def try_replay(db: Database, row: DecisionRow, view: ClusterView | None = None) -> Decision | str:
    """Return the replayed decision if it matches the record, else the reason why only the record can be shown."""
    try:
        decision = replay(db, row, view)
    except (FleetError, ValueError, KeyError) as problem:
        return str(problem)
    if difference(codec.decode_decision(row.record), decision):
        return f"replaying with this version gives a different result; showing the record of version {row.version}"
    return decision


def difference(stored: codec.StoredDecision, replayed: Decision) -> str:
    """Describe the first difference between two results, if any. Wording is not compared."""
    for name in ("outcome", "code", "stage", "transient", "strategy", "seed", "node_count", "counts"):
        old = getattr(stored, name)
        new = str(replayed.outcome) if name == "outcome" else getattr(replayed, name)
        if old != new:
            return f"{name} was {old!r} and is {new!r}"
    ranked = replayed.ranked_indices
    if stored.ranked_count != len(ranked) or not np.array_equal(stored.ranked, ranked[: codec.STORED_NODES_MAX]):
        return "the order of the ranked nodes differs"
    for stage, reasons in replayed.evidence.masks().items():
        for reason, mask in reasons.items():
            if not np.array_equal(mask, stored.dropped[stage][reason]):
                return f"other nodes are dropped at {stage} for {reason}"
    return ""


def record(ctx: Context, row: DecisionRow) -> dict[str, Any]:
    """Return the record; for a refusal with figures and remedies. Without the cluster view, nodes appear as indexes."""
    stored = codec.decode_decision(row.record)
    if row.outcome == "placed":  # the record describes the first candidate, the row the chosen node
        stored = replace(stored, summary=row.summary)
    try:
        view = ViewReader(ctx.database).load(row)
    except NotFound:
        return stored.as_dict(None)
    for note in row.walk:
        if note.get("outcome") == WalkOutcome.SIMULATED:  # the summary and a dry run leave these nodes out too
            real = stored.ranked[~view.frame.nodes.simulated[stored.ranked]]
            stored = replace(stored, ranked=real, ranked_count=stored.ranked_count - note["nodes"])
    form = stored.as_dict(view.frame.nodes.names)
    if row.outcome != "refused" or isinstance(decision := try_replay(ctx.database, row, view), str):
        return form
    if decision.refused:
        form["figures"] = {}
        for stage in decision.stages:
            for at in stage.dropped_indices[: codec.STORED_NODES_MAX - len(form["figures"])]:
                form["figures"][stage.names[at]] = {"stage": stage.name, **stage.reason_of(int(at))}
    if brief := brief_of(decision):
        form["brief"] = brief._asdict()
    found = remedies_for(ctx, parse_stored_request(row.request), view.frame, row.seed, final_note(row.code, row.walk))
    return {**form, "remedies": [remedy.as_dict() for remedy in found]}


@dataclass(slots=True)
class ReplayCheck:
    same: int = 0
    not_kept: int = 0  # retention has deleted the cluster view
    differing: dict[str, str] = field(default_factory=dict)


def replay_last(
    db: Database, last: int, *, progress: Callable[[int], Callable[[], None]] = lambda _total: lambda: None
) -> ReplayCheck:
    """Replay the newest decisions. `progress` gets their number and returns the function to call after each one."""
    ids: list[str] = []
    cursor = None
    while page := decisions.listing(db, limit=min(500, last - len(ids)), cursor=cursor):
        ids += [line.id for line in page]
        cursor = page[-1].created_at, page[-1].id
    result = ReplayCheck()
    reader = ViewReader(db)
    advance = progress(len(ids))
    for row in filter(None, (decisions.get(db, decision_id) for decision_id in ids)):
        try:
            if text := difference(codec.decode_decision(row.record), replay(db, row, reader.load(row))):
                result.differing[row.id] = text
            else:
                result.same += 1
        except NotFound:
            result.not_kept += 1
        except FleetError as error:
            result.differing[row.id] = f"it cannot be replayed: {error.public_message}"
        advance()
    return result


def with_instances(db: Database, view: ClusterView) -> ClusterView:
    """Add every instance, so that `fleet decide` can answer any request as the service would."""
    by_instance: dict[str, list[charge_export.PlacedCharge]] = {}
    for row in charge_export.everything(db):
        by_instance.setdefault(row.charge.instance_uuid, []).append(row)
    records = [
        InstanceRecord.of_charges(
            (row.charge for row in rows),
            tags=rows[0].tags,
            terminating=rows[0].terminating,
            name_of=view.frame.nodes.name_of,
            now_us=view.frame.now_us,
            rules=rows[0].rules,
        )
        for rows in by_instance.values()
    ]
    return ClusterView(view.frame.with_instances(InstanceIndex(records)))

"""Checks, typically after an upgrade, that stored decisions still replay with the same result."""

from collections.abc import Callable
from dataclasses import dataclass, field

from fleet.ledger.db.database import Database
from fleet.ledger.records import decisions
from fleet.model.errors import FleetError, NotFound
from fleet.placement.storage.record import decode_decision
from fleet.services.explaining.decisions import SnapshotReader, difference, replay


@dataclass(slots=True)
class ReplayCheck:
    same: int = 0
    not_kept: int = 0  # retention has deleted the snapshot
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
    result, reader, advance = ReplayCheck(), SnapshotReader(db), progress(len(ids))
    for row in filter(None, (decisions.get(db, decision_id) for decision_id in ids)):
        try:
            if text := difference(decode_decision(row.record), replay(db, row, reader.load(row))):
                result.differing[row.id] = text
            else:
                result.same += 1
        except NotFound:
            result.not_kept += 1
        except FleetError as error:
            result.differing[row.id] = f"it cannot be replayed: {error.public_message}"
        advance()
    return result

"""Finds the id that a short id stands for (`model/base/short_ids.py`), in a range of an index."""

from typing import Final, Literal

from fleet.ledger.db.statements import Source, Sql
from fleet.ledger.records import reached
from fleet.model.access.reach import Reach
from fleet.model.base.short_ids import is_short_id
from fleet.model.errors import Conflict

Kind = Literal["instance", "snapshot", "operation", "decision", "task", "fencing", "backtest", "claim"]
MATCHES_SHOWN_MAX: Final = 5


def _starting(table: str, key: str, condition: str = "") -> str:
    return f"SELECT {key} AS id FROM {table} WHERE {key} >= :prefix AND {key} < :after {condition}"


_SELECTS: Final[dict[Kind, str]] = {
    "instance": _starting("instances", "uuid", reached.within("namespace", "uuid")),
    "snapshot": _starting("disk_snapshots", "uuid", reached.within("namespace", "disk_snapshots.instance_uuid")),
    "operation": _starting("operations", "uuid", reached.within("namespace", "operations.instance_uuid")),
    "decision": _starting("decisions", "id", reached.within("namespace", "decisions.instance_uuid")),
    # Only the admin sees the others.
    "task": _starting("tasks", "id"),
    "fencing": _starting("fencings", "id"),
    "backtest": _starting("backtests", "id"),
    "claim": " UNION ".join(  # a deleted claim still has its events
        [_starting("namespace_claims", "uuid"), _starting("events", "object_id", "AND object_type = 'claim'")]
    ),
}
STARTING: Final = {kind: Sql(f"{select} ORDER BY id LIMIT :limit") for kind, select in _SELECTS.items()}


def whole_id(source: Source, kind: Kind, text: str, reach: Reach | None = None) -> str | None:
    """Return None if `text` is no short id, or nothing within the reach has it. Raise Conflict if several have it."""
    if not is_short_id(text):
        return None
    prefix = text.lower()
    after = prefix + "~"  # sorts after every character of a uuid
    ids: list[str] = STARTING[kind].scalars(
        source, prefix=prefix, after=after, **reached.values_of(reach), limit=MATCHES_SHOWN_MAX
    )
    if len(ids) > 1:
        problem = f"the ids of several {kind}s start with {prefix}; give more characters: {', '.join(ids)}"
        raise Conflict(problem, state="ambiguous")
    return ids[0] if ids else None

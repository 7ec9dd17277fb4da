"""The conditions as a caller sees them, and their mutes."""

from collections.abc import Collection, Iterable
from dataclasses import asdict, dataclass, replace

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import NOW
from fleet.ledger.records.control_plane import conditions
from fleet.model.access.actor import Actor
from fleet.model.conditions.condition import Condition, ConditionKind, most_urgent_first
from fleet.model.errors import NotFound
from fleet.model.expected_values import Values
from fleet.services.conditions import of_attention, planned
from fleet.services.monitoring import attention
from fleet.services.monitoring.attention import Attention
from fleet.services.monitoring.expiring import Expiry


@dataclass(frozen=True, slots=True, kw_only=True)
class ListedCondition(Condition):
    muted_until: int | None = None


def current(
    db: Database,
    troubles: Attention,
    *,
    is_admin: bool,
    unstored: Iterable[Condition] = (),
    renewed_kinds: Collection[ConditionKind] = (),
) -> list[ListedCondition]:
    """Join what `troubles` shows now with what only the reconciler's probes can find.

    For `renewed_kinds`, `unstored` has all conditions, and replaces the stored ones.
    """
    found = list(of_attention.find(troubles, NOW.scalar(db), is_admin=is_admin).conditions)
    if not found and not is_admin:
        return []
    present = conditions.present(db)
    dated = []
    for condition in found:
        stored = present.get(condition.id)
        # A tenant's count of broken rules has the id of the whole fleet's, but not its start.
        is_same = stored is not None and (is_admin or bool(condition.object))
        dated.append(replace(condition, started_at=stored.started_at) if stored and is_same else condition)
    if not is_admin:
        return _listed(dated, {})
    known = {key: condition for key, condition in present.items() if condition.kind not in renewed_kinds}
    for condition in unstored:
        stored = present.get(condition.id)
        known.setdefault(condition.id, replace(condition, started_at=stored.started_at) if stored else condition)
    probed = [condition for condition in known.values() if condition.kind not in of_attention.KINDS]
    return _listed([*planned.marked(db, dated), *probed], conditions.mutes(db))


def _listed(found: Iterable[Condition], mutes: dict[str, int]) -> list[ListedCondition]:
    return [
        ListedCondition(**asdict(condition), muted_until=mutes.get(condition.id))
        for condition in most_urgent_first(found)
    ]


def mute(
    db: Database,
    condition_id: str,
    seconds: int,
    by: Actor,
    served_certificate: Expiry | None = None,
    *,
    expected: Values | None = None,
) -> int | None:
    """Return the end of the mute. A condition that has just ended can be muted too, because it may be flapping."""
    present = current(db, attention.read(db, None, served_certificate), is_admin=True)
    muted = conditions.mutes(db)
    if condition_id not in {*conditions.histories(db), *muted, *(condition.id for condition in present)}:
        raise NotFound(f"no condition has the id {condition_id}; `fleet status` lists the ids", missing="condition")
    if seconds == 0 and condition_id not in muted:
        return None
    db.unit(lambda conn: conditions.mute(conn, condition_id, seconds, by, expected=expected))
    return conditions.mutes(db).get(condition_id)

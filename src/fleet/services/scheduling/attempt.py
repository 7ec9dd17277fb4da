"""What `admit` answers for one candidate."""

from dataclasses import dataclass
from typing import NamedTuple

from fleet.ledger.apply import Outcome


@dataclass(frozen=True, slots=True, kw_only=True)
class Veto:
    """A check that no decision can foresee rules the node out. If no node is left, these are the refusal's fields."""

    code: str
    detail: str
    stage: str
    is_final: bool = False  # no other node can help


class Attempt(NamedTuple):
    outcome: Outcome | Veto
    planning_seconds: float = 0.0  # spent on that check, and not on waiting for other placements
    warnings: tuple[str, ...] = ()

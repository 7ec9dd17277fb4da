"""The warning for a request that takes its namespace above a limit of an advisory claim."""

from collections.abc import Iterable, Sequence
from dataclasses import replace

from fleet.ledger.capacity.payer import OVER_CLAIM
from fleet.ledger.claims.claim_headroom import headroom_of
from fleet.ledger.db.database import Database
from fleet.ledger.records import events
from fleet.model.capacity.payer import Bill
from fleet.model.capacity.resources import DimensionFigure, amount_text
from fleet.model.disks import DEFAULT_POOL
from fleet.services.base.context import Context

_OPENING = "with this request, the namespace is above its claim"


def warnings(figures: Iterable[DimensionFigure]) -> tuple[str, ...]:
    uses = [
        f"{int(figure.used + figure.requested)} of {amount_text(int(figure.limit), figure.dimension)}"
        for figure in figures
        if figure.exceeded and figure.limit is not None
    ]
    if not uses:
        return ()
    return (f"{_OPENING}: {', '.join(uses)}; the admin can grow the claim",)


def without_superseded(of_members: Sequence[str]) -> list[str]:
    """Each member of a group warns with the use up to itself. Keep only the last of these warnings."""
    of_claim = [warning for warning in of_members if warning.startswith(_OPENING)]
    return [warning for warning in of_members if warning not in of_claim] + of_claim[-1:]


def foreseen_warnings(ctx: Context, namespace: str, bill: Bill) -> tuple[str, ...]:
    """Return the warning before the admission, for a dry run or for a create that waits."""
    config = ctx.configuration()
    if config.claim_enforcement == "hard":
        return ()
    payer = headroom_of(ctx.database, namespace, replace(config, claim_enforcement="hard"))
    return warnings(payer.figures(replace(bill, root_pool=DEFAULT_POOL))) if payer.claim else ()


def recorded_warnings(db: Database, uuid: str) -> tuple[str, ...]:
    """Return the warning again, for the answer to a retry."""
    wanted = events.EventFilter(object_type="instance", object_id=uuid, message=OVER_CLAIM)
    figures: dict[str, DimensionFigure] = {}
    for event in events.search(db, wanted, newest_first=False).events:
        for figure in event.payload["claim_dimensions"]:
            figures.setdefault(figure["dimension"], DimensionFigure.read(figure))
    return warnings(figures.values())

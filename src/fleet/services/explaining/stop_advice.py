"""Checks the advice to stop a guest. Following it costs an outage, so the request must succeed afterwards."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from fleet.model.errors import Conflict, InvalidRequest, NeedsStop
from fleet.services.explaining.explain import Explanation
from fleet.services.scheduling.place import Refusal


@contextmanager
def checked_stop_advice(explain_as_stopped: Callable[[], Explanation]) -> Iterator[None]:
    """Replace the advice by the second obstacle, if the request would meet one."""
    try:
        yield
    except NeedsStop as error:
        obstacle = _obstacle(explain_as_stopped)
        if obstacle is None:
            raise
        raise Conflict(f"{error.problem}; a stop alone would not help: {obstacle}", **error.extra) from error


def _obstacle(explain: Callable[[], Explanation]) -> str | None:
    try:
        explanation = explain()
    except (Conflict, InvalidRequest) as error:
        return error.public_message
    if explanation.obstacle:
        return explanation.obstacle
    if explanation.decision.refused:
        return Refusal.of(explanation.decision).detail
    by_payer = explanation.charged_to["refuses"]
    return str(by_payer["detail"]) if by_payer else None

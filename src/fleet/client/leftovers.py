"""`client.leftovers`. Admin only."""

from typing import Final

from fleet.client.records import Leftover, LeftoverList, PurgedLeftover
from fleet.client.routes import segment
from fleet.client.session import Session

ROUTE: Final = "/storage/leftovers"
ANSWER_SECONDS: Final = 300  # the API asks the nodes, and waits for each silent node


class Leftovers:
    def __init__(self, session: Session) -> None:
        self._session = session

    def get(self, leftover_id: str) -> Leftover:
        return Leftover.of(self._session.request("GET", f"{ROUTE}/{segment(leftover_id)}", timeout=ANSWER_SECONDS))

    def purge(self, leftover_id: str) -> PurgedLeftover:
        """Destroy its files. Raises `Conflict` if they may be in use, or have changed since they were listed."""
        path = f"{ROUTE}/{segment(leftover_id)}"
        return PurgedLeftover.of(self._session.request("DELETE", path, timeout=ANSWER_SECONDS))

    def list(self, *, node: str | None = None) -> LeftoverList:
        """The result's `items` are complete only if its `unanswered` is empty."""
        return LeftoverList.of(self._session.request("GET", ROUTE, query={"node": node}, timeout=ANSWER_SECONDS))

"""A standby reconciler tells the ledger that it runs. For the leader, its lease does that."""

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from fleet.ledger.db.database import Database
from fleet.ledger.records.control_plane import reconcilers
from fleet.telemetry import get_logger, logged_errors

RETRY_SECONDS: Final = 2
WITHDRAW_SECONDS: Final = 1

_log = get_logger(__name__)


@contextmanager
def announced(db: Database, host: str, is_leader: Callable[[], bool]) -> Iterator[None]:
    """Use a thread, so that its time-outs during a failover delay neither the lease nor the daemon's stop."""
    stop = threading.Event()
    thread = threading.Thread(target=_announce, args=(db, host, is_leader, stop), name="presence", daemon=True)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join(WITHDRAW_SECONDS)


def _announce(db: Database, host: str, is_leader: Callable[[], bool], stop: threading.Event) -> None:
    while not stop.is_set():
        pause_seconds = RETRY_SECONDS
        if not is_leader():
            with logged_errors(_log, "presence.not_announced"):
                reconcilers.announce(db, host)
                pause_seconds = reconcilers.ANNOUNCE_SECONDS
        stop.wait(pause_seconds)
    with logged_errors(_log, "presence.not_withdrawn"):
        reconcilers.withdraw(db, host)

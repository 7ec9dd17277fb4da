"""Waking operations: once after their commit, and again from the sweeper if that wake-up was lost."""

import threading
import time
from collections.abc import Callable
from typing import Final, NamedTuple

import redis

from fleet.ledger.db.database import Database
from fleet.ledger.records import events, operations
from fleet.model.access.actor import FLEET
from fleet.model.errors import QueueUnavailable
from fleet.queue.connection import eviction
from fleet.queue.jobs import WakeUp, WakeUps
from fleet.telemetry import get_logger

OUTAGE_SECONDS: Final = 2.0  # after Redis has failed, wake-ups are left to the sweeper for this long
GATHERED_MAX: Final = 10_000
BURST_WAKE_UPS: Final = 4
BURST_PAUSE_SECONDS: Final = 0.05  # after a batch that large, the next one gathers: few large batches cost less
SWEEP_BATCH: Final = 500
GRACE_SECONDS: Final = 2.0  # the sweeper skips newer operations, whose first wake-up may be on its way

_log = get_logger(__name__)


class Wake:
    """Sends wake-ups in batches from a background thread, so that callers never wait for Redis and never fail."""

    def __init__(self, wake_ups: WakeUps, *, monotonic: Callable[[], float] = time.monotonic) -> None:
        self._wake_ups = wake_ups
        self._monotonic = monotonic
        self._paused_until = float("-inf")
        self._changed = threading.Condition()
        self._unsent: list[WakeUp] = []
        self._thread: threading.Thread | None = None

    def __call__(self, wake_up: WakeUp) -> None:
        with self._changed:
            if self._monotonic() < self._paused_until or len(self._unsent) >= GATHERED_MAX:
                return
            self._unsent.append(wake_up)
            if self._thread is None:  # started on first use, which is after any fork
                self._thread = threading.Thread(target=self._send, name="wake", daemon=True)
                self._thread.start()
            if len(self._unsent) == 1:  # otherwise the thread is busy, and will look again
                self._changed.notify_all()

    def flush(self, seconds: float) -> bool:
        """Wait until all wake-ups are sent; False on timeout."""
        with self._changed:
            return self._changed.wait_for(lambda: not self._unsent, timeout=seconds)

    def _send(self) -> None:
        while True:
            with self._changed:
                batch = self._changed.wait_for(self._unsent.copy)
            uuids = [wake_up.operation_uuid for wake_up in batch]
            try:
                self._wake_ups.put(*batch)
            except QueueUnavailable as error:
                self._paused_until = self._monotonic() + OUTAGE_SECONDS
                _log.warning("operation.wake_ups_lost", operation_ids=uuids, reason=error.detail)
            except Exception:  # noqa: BLE001 - a bug may lose this batch, but must not end the thread
                _log.exception("operation.wake_ups_lost", operation_ids=uuids)
            with self._changed:
                del self._unsent[: len(batch)]
                self._changed.notify_all()
            if len(batch) >= BURST_WAKE_UPS:
                time.sleep(BURST_PAUSE_SECONDS)


class Swept(NamedTuple):
    due: int
    woken: int


def sweep_once(db: Database, wake_ups: WakeUps, *, grace_seconds: float = GRACE_SECONDS) -> Swept:
    """Wake due operations without a valid lease. Read all of them, so that a dead node's backlog hides no others."""
    due = woken = 0
    after = ""
    while batch := operations.due(db, SWEEP_BATCH, after=after, grace_seconds=grace_seconds):
        woken += wake_ups.put_missing([WakeUp(item.uuid, item.node_id, item.lease_number) for item in batch])
        due += len(batch)
        after = batch[-1].uuid
        if len(batch) < SWEEP_BATCH:
            break
    if woken:
        _log.info("operations.swept", due=due, woken=woken)
    return Swept(due, woken)


def record_eviction(db: Database, client: redis.Redis) -> None:
    """Warn if Redis may drop queued wake-ups when its memory is full."""
    policy, memory_max_bytes = eviction(client)
    if policy is None:
        _log.warning("queue.policy_unknown", reason="the server hides its maxmemory-policy, which must be noeviction")
    elif policy != "noeviction":
        effect = "queued wake-ups may be dropped without an error; the sweeper finds them later"
        payload = {"policy": policy, "memory_max_bytes": memory_max_bytes, "wanted": "noeviction", "effect": effect}
        _log.error("queue.evicts", **payload)
        db.unit(
            lambda conn: events.record(
                conn, "cluster", "queue", "queue server evicts keys", payload, "warning", by=FLEET
            )
        )

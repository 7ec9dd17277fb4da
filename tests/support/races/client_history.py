"""What racing clients were told, and whether the final instances agree with it."""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any


@dataclass(frozen=True, kw_only=True)
class Call:
    """A request that was repeated until it had a final answer."""

    method: str
    mark: str  # unique; a create or an update writes it as a key of the instance's metadata
    uuid: str | None
    status: int
    prize: str | None = None  # of the calls with the same prize, at most one may succeed
    code: str | None = None
    attempts: int = 1
    answered_at: float = 0.0

    @property
    def succeeded(self) -> bool:
        return self.status < 300


def violations(history: Sequence[Call], instances: Sequence[Mapping[str, Any]]) -> Iterator[str]:
    """`instances` includes the deleted ones."""
    by_uuid = {instance["uuid"]: instance for instance in instances}
    copies = Counter(mark for instance in instances for mark in instance["metadata"])
    deleted = {call.uuid for call in history if call.method == "DELETE"}
    for call in history:
        instance = by_uuid.get(call.uuid)
        if call.status == 500:
            yield f"internal error: {call}"
        elif call.method == "DELETE":
            if instance is None or instance["state"] != "deleted":
                yield f"lost: {call}"
        elif copies[call.mark] > 1:
            yield f"doubled: {call}"
        elif not call.succeeded:
            # An update has no idempotency key, so the repetition of one that was stored can meet a delete.
            if copies[call.mark] and (call.method == "POST" or call.attempts == 1):
                yield f"refused but stored: {call}"
        elif instance is None or call.mark not in instance["metadata"]:
            yield f"lost: {call}"
        elif instance["state"] == "deleted" and call.uuid not in deleted:
            yield f"deleted unasked: {call}"
    winners = Counter(call.prize for call in history if call.prize and call.succeeded)
    yield from (f"several winners: {prize}" for prize, count in winners.items() if count > 1)

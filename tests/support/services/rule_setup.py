"""Rule helpers on a real ledger: concurrent placers, and the naive control that every race must catch."""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from decimal import Decimal
from typing import Any

import pytest

from fleet.ledger.capacity import charges, locked_rules
from fleet.ledger.db.database import Database
from fleet.model.request import PlacementRequest
from fleet.placement.rules import Constraints
from fleet.services.base.context import Context
from fleet.services.operations.creation.create import Created
from fleet.services.scheduling import place
from fleet.services.scheduling.place import Refusal
from tests.support.ledger import fleet_setup
from tests.support.ledger.charge_requests import NodeAsk
from tests.support.services.placement_setup import WALK_SECONDS, Outcome, create, process

MEET_SECONDS_MAX = 60
"""Only a hung racer causes this timeout: a finished racer releases the others."""
ANSWER_SECONDS_MAX = 120
BUSY_SECONDS_MAX = 60


def apart(role: str, *, within: str | None = None) -> dict[str, Any]:
    """A body tagged `role` with anti-affinity to that tag."""
    rule: dict[str, Any] = {"resource": "virtual_machine", "operator": "has_not", "tags": {"role": role}}
    if within is not None:
        rule["within"] = within
    return {"tags": {"role": role}, "placement_rules": [rule]}


def until_answered(ctx: Context, body: Mapping[str, Any]) -> Outcome:
    """Retry a busy create like a client that honours `Retry-After`, but faster."""
    deadline = time.monotonic() + BUSY_SECONDS_MAX
    outcome = create(ctx, body)
    while is_busy(outcome) and time.monotonic() < deadline:
        outcome = create(ctx, body)
    return outcome


def is_busy(outcome: Outcome) -> bool:
    """Whether the result is inconclusive: a retry may succeed."""
    return isinstance(outcome, Refusal) and outcome.code == "placement_busy"


def creating(body: Mapping[str, Any]) -> Callable[[Context, int], Outcome]:
    """Return a racer job that creates this body."""
    return lambda ctx, _at: until_answered(ctx, body)


class Racers:
    """Processes that decide on the same fleet before any of them admits; each has connections and caches of its own."""

    def __init__(self, url: str, size: int, walk_seconds: float) -> None:
        self.size = size
        self._meet = threading.Barrier(size)
        self._databases = [Database(url, pool_size=3) for _ in range(size)]
        self._decided: list[bool] = [False] * size
        contexts = [replace(process(db), walk_seconds=walk_seconds) for db in self._databases]
        self.contexts = [self._overtaken(at, ctx) for at, ctx in enumerate(contexts)]

    def _overtaken(self, at: int, ctx: Context) -> Context:
        def fault(point: str) -> None:
            if point == "place_after_decide" and not self._decided[at]:
                self._decided[at] = True
                with contextlib.suppress(threading.BrokenBarrierError):
                    self._meet.wait(MEET_SECONDS_MAX)

        return replace(ctx, fault=fault)

    def run(self, job: Callable[[Context, int], Any]) -> list[Any]:
        """Return each racer's result and re-raise any exception."""
        self._decided = [False] * self.size
        self._meet.reset()
        answers: list[Any] = [None] * self.size

        def racer(at: int) -> None:
            try:
                answers[at] = job(self.contexts[at], at)
            except BaseException as error:  # noqa: BLE001  # re-raised in the calling thread
                answers[at] = error
            finally:
                # The barrier can no longer fill, so release the waiting racers.
                self._meet.abort()

        threads = [threading.Thread(target=racer, args=(at,)) for at in range(self.size)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join(ANSWER_SECONDS_MAX)
        assert not any(thread.is_alive() for thread in threads), "a racer hangs"
        for answer in answers:
            if isinstance(answer, BaseException):
                raise answer
        return answers

    def close(self) -> None:
        for database in self._databases:
            database.close()


@contextlib.contextmanager
def racing(url: str, size: int, *, walk_seconds: float = WALK_SECONDS) -> Iterator[Racers]:
    racers = Racers(url, size, walk_seconds)
    try:
        yield racers
    finally:
        racers.close()


def naively(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make admission trust the cluster view: no rule and no locked group refuses an instance."""
    monkeypatch.setattr(locked_rules, "judge", lambda *_args: ())


def admit_in_turn(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep racers on their first decisions. One that found its nodes locked would decide again, and see the others."""
    turn = threading.Lock()
    admit = place.admit

    def in_turn(*arguments: Any) -> Any:
        with turn:
            return admit(*arguments)

    monkeypatch.setattr(place, "admit", in_turn)


def codes(outcomes: Sequence[Outcome]) -> list[str]:
    """The codes of the refusals."""
    return sorted(one.code for one in outcomes if isinstance(one, Refusal))


def places(outcomes: Sequence[Outcome]) -> list[str]:
    """The nodes of the placed instances."""
    return sorted(one.node for one in outcomes if isinstance(one, Created))


def move_of(db: Database, made: Created, to: int, body: dict[str, Any]) -> NodeAsk:
    (charge,) = charges.of_instance(db, made.uuid)
    request = PlacementRequest.model_validate({"cpus": 1, "memory_mb": 64, **body})
    return NodeAsk(
        instance_uuid=made.uuid,
        namespace=fleet_setup.NAMESPACE,
        node_id=to,
        amounts=charge.amounts,
        demand=Decimal(0),
        target_load=Decimal(0),
        sample_age_max_seconds=120,
        enforced=Constraints.of(request, ()),
    )

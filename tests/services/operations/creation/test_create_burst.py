"""A burst exceeds capacity: exactly what fits is placed, and every refusal has a reason."""

from __future__ import annotations

import threading
import time
from collections import Counter
from typing import Any

import pytest

from fleet.api.problems import RETRY_AFTER_SECONDS
from fleet.ledger.db.database import Database
from fleet.model.errors import DatabaseUnavailable
from fleet.placement.walk import DEADLINE_SECONDS
from fleet.services.base.context import Context
from fleet.services.operations.creation.create import Created
from tests.support.ledger import fleet_setup
from tests.support.ledger.fleet_setup import PLENTY
from tests.support.services import placement_setup, rule_setup

CREATES, PROCESSES, NODES = 200, 8, 4
ROOM_MB, ASKED_MB = 16_384, 1_024
BURST_SECONDS_MAX = 240


def answer_to(process: Context) -> str:
    """Return the API's result code for one create. An exhausted connection pool is also inconclusive."""
    try:
        outcome = placement_setup.create(process, {"memory_mb": ASKED_MB})
    except DatabaseUnavailable as error:
        return error.detail if "is not known" in error.detail else error.code
    return "placed" if isinstance(outcome, Created) else outcome.code


@pytest.mark.slow
@pytest.mark.vectors
def test_atlas_v25_200_concurrent_creates_fill_four_nodes_exactly(maria: Database, mariadb_ledger_url: str) -> None:
    ctx = placement_setup.context(maria, scheduler_target_load="0")
    plain: dict[str, Any] = {
        "memory_mb": ROOM_MB,
        "memory_available": ROOM_MB,
        "memory_max": ROOM_MB,
        "disk_gb": PLENTY,
    }
    ids = {placement_setup.node(maria, ctx, f"n{at}", **plain): f"n{at}" for at in range(NODES)}
    answers: list[str] = []
    end = time.monotonic() + BURST_SECONDS_MAX

    with rule_setup.racing(mariadb_ledger_url, PROCESSES, walk_seconds=DEADLINE_SECONDS) as racers:

        def create(at: int) -> None:
            """Retry after `Retry-After` while the result is inconclusive."""
            answer = answer_to(racers.contexts[at % PROCESSES])
            while answer in RETRY_AFTER_SECONDS and time.monotonic() < end:
                time.sleep(RETRY_AFTER_SECONDS[answer])
                answer = answer_to(racers.contexts[at % PROCESSES])
            answers.append(answer)

        threads = [threading.Thread(target=create, args=(at,)) for at in range(CREATES)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join(max(0.0, end - time.monotonic()))

    assert Counter(answers) == {"placed": 64, "out_of_capacity": CREATES - 64}
    assert {fleet_setup.used(maria, node_id)[1] for node_id in ids} == {ROOM_MB}
    fleet_setup.assert_exact(maria)

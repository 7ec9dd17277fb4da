"""Soak on a real MariaDB: no counter drifts, no acknowledged write is lost, no limit is exceeded."""

from __future__ import annotations

import time
from typing import Any

import pytest

from fleet.ledger.checks.verify import verify
from fleet.ledger.db.database import Database
from tests.support.ledger import fleet_setup
from tests.support.races import ledger_soak, naive_admission, race_runner
from tests.support.races.ledger_soak import Acknowledged, BackgroundLoad
from tests.support.races.race_runner import Answers, Attempt, Crew, Processes, Threads
from tests.support.scale.sizes import sized

pytestmark = pytest.mark.slow

SAMPLE: dict[str, Any] = {"cpus": 40, "memory_mb": 8192}
SECONDS_MAX = 120.0


def soak(
    db: Database, url: str, crew: Crew, attempt: Attempt, seconds: float
) -> tuple[Answers, BackgroundLoad, list[str]]:
    """Run all actors until the background tasks have caused contention; the returned list holds the violations."""
    names = ["a", "b", "c"]
    node_ids = [fleet_setup.node(db, name, **SAMPLE) for name in names]
    fleet_setup.claim(db, limit=(12, 512, 0), namespace=ledger_soak.CLAIMED)
    answers: Answers = [Acknowledged(100 + at) for at in range(crew.size)]
    end = time.monotonic() + SECONDS_MAX
    with ledger_soak.keeping(url, names, SAMPLE) as background:
        while True:
            answers = crew.run(ledger_soak.tenant, [(attempt, so_far, node_ids, seconds) for so_far in answers])
            wrong = [*background.over, *background.errors, *(answer for answer in answers if isinstance(answer, str))]
            if wrong or (background.busy and done(answers) > crew.size) or time.monotonic() > end:
                break
    checked = verify(db)
    found = [*background.over, *background.corrections, *background.errors, *map(str, checked.differences)]
    found += [answer for answer in answers if isinstance(answer, str)]
    return answers, background, found + ledger_soak.corrected(db) + lost(db, answers)


def done(answers: Answers) -> int:
    return sum(answer.done for answer in answers)


def lost(db: Database, answers: Answers) -> list[str]:
    """Return the differences between acknowledged results and the ledger."""
    acknowledged: dict[str, int] = {}
    for answer in answers:
        if isinstance(answer, Acknowledged):
            acknowledged |= answer.held
    held = fleet_setup.charged_to(db)
    return (
        []
        if acknowledged == held
        else [f"acknowledged {len(acknowledged)}, held {len(held)}: {set(acknowledged.items()) ^ set(held.items())}"]
    )


@pytest.mark.parametrize(
    ("kind", "size", "seconds"), sized([(Threads, 12, 2.0)], soak=[(Threads, 50, 8.0), (Processes, 4, 4.0)])
)
def test_soak_with_reconciler_in_tight_loop_ends_exact(
    maria: Database, mariadb_ledger_url: str, kind: type[Threads | Processes], size: int, seconds: float
) -> None:
    with kind(mariadb_ledger_url, size) as crew:
        answers, background, found = soak(maria, mariadb_ledger_url, crew, race_runner.guarded, seconds)

    assert found == []
    assert background.busy, background
    assert done(answers) > size


def test_soak_catches_naive_admission(maria: Database, mariadb_ledger_url: str) -> None:
    with Threads(mariadb_ledger_url, 4) as crew:
        _, _, found = soak(maria, mariadb_ledger_url, crew, naive_admission.admit, 1.0)
    assert found != []

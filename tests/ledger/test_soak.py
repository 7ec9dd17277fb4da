"""Everything at once on a real MariaDB: no counter ever drifts, nothing acknowledged is lost, no limit is passed."""

from __future__ import annotations

import time
from typing import Any

import pytest

from fleet.ledger.checks.verify import verify
from fleet.ledger.db.database import Database
from tests.support import fleet_setup, ledger_soak, naive_admission, race_runner
from tests.support.ledger_soak import Acknowledged, House
from tests.support.race_runner import Answers, Attempt, Crew, Processes, Threads
from tests.support.sizes import sized

pytestmark = pytest.mark.slow

SAMPLE: dict[str, Any] = {"cpus": 40, "memory_mb": 8192}
SECONDS_MAX = 120.0


def soak(db: Database, url: str, crew: Crew, attempt: Attempt, seconds: float) -> tuple[Answers, House, list[str]]:
    """Run all actors together, on and on until the house was in the way; the list is what was found wrong."""
    names = ["a", "b", "c"]
    node_ids = [fleet_setup.node(db, name, **SAMPLE) for name in names]
    fleet_setup.claim(db, limit=(12, 512, 0), namespace=ledger_soak.CLAIMED)
    answers: Answers = [Acknowledged(100 + at) for at in range(crew.size)]
    end = time.monotonic() + SECONDS_MAX
    with ledger_soak.keeping(url, names, SAMPLE) as house:
        while True:
            answers = crew.run(ledger_soak.tenant, [(attempt, so_far, node_ids, seconds) for so_far in answers])
            wrong = [*house.over, *house.errors, *(answer for answer in answers if isinstance(answer, str))]
            if wrong or (house.busy and done(answers) > crew.size) or time.monotonic() > end:
                break
    checked = verify(db)
    found = [*house.over, *house.corrections, *house.errors, *map(str, checked.differences)]
    found += [answer for answer in answers if isinstance(answer, str)]
    return answers, house, found + ledger_soak.corrected(db) + lost(db, answers)


def done(answers: Answers) -> int:
    return sum(answer.done for answer in answers)


def lost(db: Database, answers: Answers) -> list[str]:
    """Acknowledged things that the ledger does not hold, and the other way round."""
    told: dict[str, int] = {}
    for answer in answers:
        if isinstance(answer, Acknowledged):
            told |= answer.held
    held = fleet_setup.charged_to(db)
    return [] if told == held else [f"told {len(told)}, held {len(held)}: {set(told.items()) ^ set(held.items())}"]


@pytest.mark.parametrize(
    ("kind", "size", "seconds"), sized([(Threads, 12, 2.0)], soak=[(Threads, 50, 8.0), (Processes, 4, 4.0)])
)
def test_b16_a_soak_with_the_reconciler_in_a_tight_loop_ends_exact(
    maria: Database, mariadb_ledger_url: str, kind: type[Threads | Processes], size: int, seconds: float
) -> None:
    with kind(mariadb_ledger_url, size) as crew:
        answers, house, found = soak(maria, mariadb_ledger_url, crew, race_runner.guarded, seconds)

    assert found == []
    assert house.busy, house
    assert done(answers) > size


def test_the_soak_catches_a_naive_admission(maria: Database, mariadb_ledger_url: str) -> None:
    with Threads(mariadb_ledger_url, 4) as crew:
        _, _, found = soak(maria, mariadb_ledger_url, crew, naive_admission.admit, 1.0)
    assert found != []

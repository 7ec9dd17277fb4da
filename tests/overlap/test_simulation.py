"""The simulation itself: it repeats exactly, and it shrinks a failure."""

import hashlib
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.overlap.runs import explore, play, replay, shrink
from tests.overlap.themes import theme_of
from tests.overlap.undone_fixes import removing_a_node_strands_its_work
from tests.support.scale.sizes import sized

SEEDS = sized((14,), soak=range(10))


def fingerprint():
    return hashlib.sha256(repr([explore(seed, theme_of(seed)) for seed in SEEDS]).encode()).hexdigest()


@pytest.mark.system
def test_a_seed_gives_the_same_ledger_in_another_process():
    other = subprocess.run(
        [sys.executable, __file__],
        env={**os.environ, "PYTHONHASHSEED": "1", "PYTHONPATH": str(Path(__file__).parents[2])},
        capture_output=True,
        text=True,
        check=True,
    )
    assert other.stdout == fingerprint()


def test_the_recorded_steps_give_the_same_run():
    for seed in SEEDS:
        run = explore(seed, theme_of(seed))
        assert replay(run.lines) == run


@pytest.mark.soak
def test_a_failure_shrinks_to_the_steps_that_cause_it(monkeypatch):
    removing_a_node_strands_its_work(monkeypatch)
    cause = ["node n1 2", "create a", "power_off n1", "delete a", "evacuate n1", "lead", "remove n1"]
    failed = replay([*cause[:2], "run n1 a.create", "power a stop", *cause[2:], "node n2 2"])
    shrunk = shrink(failed)
    assert shrunk.violation.rule == "work stays open"
    assert shrunk.lines == cause


if __name__ == "__main__":
    sys.stdout.write(fingerprint())


def test_create_under_survive_is_checked_against_the_report():
    play(
        """
        node n1 4 nfs
        node n2 4 nfs
        create_surviving a 2
        create_surviving b 1
        """
    )

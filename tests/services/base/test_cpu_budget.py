"""The CPU budget for computing remedies of refused creates."""

from __future__ import annotations

import threading

import pytest

from fleet.placement.explain.counterfactuals import Remedy
from fleet.services.base.cpu_budget import REST, CpuBudget

CHANGE = {"field": "cpus", "from": 2, "to": 1}
FOUND = (Remedy((CHANGE,), "Ask for 1 vCPU instead of 2: then n1 fits.", "n1", 1, "caller", "Ask for 1 vCPU."),)


class Clock:
    def __init__(self) -> None:
        self.now = 100.0

    def __call__(self) -> float:
        return self.now


def test_cooldown_is_proportional_to_search_time() -> None:
    clock, cpu_budget = Clock(), CpuBudget()

    def find() -> tuple[Remedy, ...]:
        clock.now += 2.0
        return FOUND

    assert cpu_budget.spend(clock, find) == FOUND
    clock.now += REST * 2.0 - 0.5
    assert cpu_budget.spend(clock, find) is None
    clock.now += 0.5
    assert cpu_budget.spend(clock, find) == FOUND


def test_remedy_search_runs_in_one_thread_at_a_time() -> None:
    clock, cpu_budget = Clock(), CpuBudget()
    searching, done = threading.Event(), threading.Event()

    def slowly() -> tuple[Remedy, ...]:
        searching.set()
        assert done.wait(60)
        return FOUND

    thread = threading.Thread(target=cpu_budget.spend, args=(clock, slowly))
    thread.start()
    assert searching.wait(60)
    meanwhile = cpu_budget.spend(clock, lambda: FOUND)
    done.set()
    thread.join(60)

    assert meanwhile is None
    assert cpu_budget.spend(clock, lambda: FOUND) == FOUND


def test_failed_search_does_not_block_next_one() -> None:
    clock, cpu_budget = Clock(), CpuBudget()

    def broken() -> tuple[Remedy, ...]:
        raise ValueError("a defect")

    with pytest.raises(ValueError, match="a defect"):
        cpu_budget.spend(clock, broken)

    assert cpu_budget.spend(clock, lambda: FOUND) == FOUND

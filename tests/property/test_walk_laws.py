"""Properties of the candidate walk: it is bounded, retries a node only with cause, and its verdict is correct."""

from __future__ import annotations

from dataclasses import dataclass
from itertools import cycle

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from fleet.placement.walk import CAPACITY_REFUSALS_MAX, LOCK_PROBES_MAX, ROUNDS_MAX, Refresh, Try
from tests.property.fleets import LAWS
from tests.unit.placement.scripted_walk import ANSWERS, Followed, follow

pytestmark = pytest.mark.system


@dataclass(frozen=True)
class Script:
    """The ranking of each round, and a repeating sequence of outcomes coded as letters."""

    ranked: list[tuple[list[int], set[int]]]
    letters: str
    in_time: int | None
    draw: float


@st.composite
def scripts(draw: st.DrawFn) -> Script:
    count = draw(st.sampled_from([1, 2, 3, 5, 20, 50, 80]))
    orders = st.lists(st.integers(0, count - 1), unique=True, min_size=count // 2 + 1)
    over = draw(st.sampled_from([st.just(set()), st.sets(st.integers(0, count - 1)), st.just(set(range(count)))]))
    met = draw(st.sampled_from(["R", "RG", "B", "BX", "D", "RBD", "RBDIX", "RAP", "RNC", "".join(ANSWERS)]))
    return Script(
        ranked=[(draw(orders), draw(over)) for _ in range(ROUNDS_MAX)],
        letters=draw(st.text(st.sampled_from(met), min_size=1, max_size=30)),
        in_time=draw(st.one_of(st.none(), st.integers(1, 100))),
        draw=draw(st.floats(0, 1)),
    )


def followed_through(script: Script) -> Followed:
    letters = cycle(script.letters)
    return follow(lambda _: next(letters), *script.ranked, in_time=script.in_time, draw=script.draw)


WALKS = settings(LAWS, max_examples=150)


@WALKS
@given(script=scripts())
def test_walk_ends_within_bounds(script: Script) -> None:
    followed = followed_through(script)

    assert len(followed.answered) <= ROUNDS_MAX
    for number, answered in enumerate(followed.answered):
        letters = [letter for step, letter in answered if not step.wait]
        assert sum(letter in "BX" for letter in letters) <= LOCK_PROBES_MAX
        if number < ROUNDS_MAX - 1:
            assert sum(letter in "RG" for letter in letters) <= CAPACITY_REFUSALS_MAX


@WALKS
@given(script=scripts())
def test_node_is_retried_only_with_waiver_or_lock_wait(script: Script) -> None:
    followed = followed_through(script)

    for answered, (order, over) in zip(followed.answered, script.ranked, strict=False):
        plain = [(step, letter) for step, letter in answered if not step.wait]
        assert len({(step.index, step.waived) for step, _ in plain}) == len(plain)
        assert {step.index for step, _ in answered} <= set(order)
        left_out = over | {step.index for step, letter in answered if letter == "D"}
        assert {step.index for step, _ in answered if step.waived} <= left_out
        assert not {step.index for step, _ in plain if not step.waived} & over


@WALKS
@given(script=scripts())
def test_lock_waits_come_last(script: Script) -> None:
    steps = followed_through(script).steps
    waits = [(at, step) for at, step in enumerate(steps) if isinstance(step, Try) and step.wait]

    assert [at for at, _ in waits] == list(range(len(steps) - len(waits), len(steps)))
    assert [step.waived for _, step in waits] in ([], [False], [True], [False, True])


@WALKS
@given(script=scripts())
def test_only_lock_waits_follow_deadline(script: Script) -> None:
    followed = followed_through(script)
    tries = [step for step in followed.steps if isinstance(step, Try)]

    assert all(step.wait for step in tries[script.in_time or len(tries) :])


@WALKS
@given(script=scripts())
def test_admission_or_payer_refusal_ends_walk(script: Script) -> None:
    followed = followed_through(script)
    letters = [letter for answered in followed.answered for _, letter in answered]

    assert not set(letters[:-1]) & set("APNC")
    expected = {"A": "placed", "P": "placed", "N": "ended", "C": "ended"}.get(letters[-1])
    assert expected is None or followed.verdict == expected


@WALKS
@given(script=scripts())
@example(Script([([0, 1], set()), ([0, 1], set()), ([0, 1], {0})], "BBBBRDR", None, 0.0))
def test_full_requires_all_refusals_on_fresh_view_before_deadline(script: Script) -> None:
    followed = followed_through(script)
    last = {step.index: letter for step, letter in followed.answered[-1]}
    order, _ = script.ranked[len(followed.answered) - 1]
    is_full = len(last) == len(order) and set(last.values()) <= set("RG")

    assert (followed.verdict == "full") <= (is_full and len(followed.answered) > 1 and not followed.late)
    if is_full and len(followed.answered) == ROUNDS_MAX and not followed.late:
        assert followed.verdict == "full"


@WALKS
@given(script=scripts())
def test_nodes_skipped_for_demand_get_waived_try(script: Script) -> None:
    """Unless a node admitted or the payer refused."""
    followed = followed_through(script)
    order, over = script.ranked[len(followed.answered) - 1]
    answered = followed.answered[-1]

    if followed.verdict not in {"placed", "ended"} and (over & set(order) or "D" in {letter for _, letter in answered}):
        assert any(step.waived for step, _ in answered)


def test_examples_cover_every_verdict() -> None:
    """Refreshes, shuffles, waits and all four verdicts must occur."""
    seen: set[str] = set()

    @settings(WALKS, database=None)
    @given(script=scripts())
    def collect(script: Script) -> None:
        followed = followed_through(script)
        seen.add(followed.verdict)
        seen.update(str(event[0]) for _, event in followed.drawn)
        seen.update("look" for step in followed.steps if isinstance(step, Refresh))

    collect()
    assert seen == {"placed", "ended", "full", "nobody in time", "look", "shuffle", "wait"}

"""Suggestions for misspelled names."""

import pytest

from fleet.model.spelling import COMPARED_MAX, nearest, nearest_but_siblings

NODES = ("host-a", "host-b", "sim-01")


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("hosta", ["host-a"]),
        ("HOST_B", ["host-b"]),
        ("hots-a", ["host-a"]),
        ("host", ["host-a", "host-b"]),
        ("database", []),
        ("--", []),
        ("host-a" * 1000, []),
    ],
    ids=lambda value: str(value)[:20],
)
def test_only_the_most_similar_names_are_suggested(typed: str, meant: list[str]) -> None:
    assert nearest(typed, NODES) == meant


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("host-c", []),
        ("sim-02", []),
        ("sim2", []),
        ("sim01", ["sim-01"]),
        ("hosta", ["host-a"]),
        ("smi-01", ["sim-01"]),
    ],
)
def test_another_member_of_a_series_is_not_suggested(typed: str, meant: list[str]) -> None:
    assert nearest_but_siblings(typed, NODES) == meant


def test_name_is_found_among_more_than_are_compared() -> None:
    known = [f"node-{number:05d}" for number in range(3 * COMPARED_MAX)]

    assert nearest("node02999", known) == ["node-02999"]
    assert nearest("node00000", known) == ["node-00000"]

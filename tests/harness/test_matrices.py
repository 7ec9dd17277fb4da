"""A matrix runs a selection that has each value of each parameter."""

import itertools

from tests.matrices import each_choice


def product(**parameters):
    return [dict(zip(parameters, values, strict=True)) for values in itertools.product(*parameters.values())]


def selected(cases, **options):
    return [tuple(cases[position].values()) for position in each_choice(cases, **options)]


def test_selection_is_as_long_as_longest_parameter_and_others_take_turns():
    cases = product(step="abcd", fault=["kill", "hang"])

    assert selected(cases) == [("a", "kill"), ("b", "hang"), ("c", "kill"), ("d", "hang")]


def test_value_that_occurs_in_one_case_is_kept():
    cases = [*product(step="ab", fault=["kill", "hang"]), {"step": "a", "fault": "full disk"}]

    assert selected(cases) == [("a", "kill"), ("b", "hang"), ("a", "full disk")]


def test_for_each_covers_other_parameters_once_for_each_value():
    cases = product(database=["sqlite", "mariadb"], step="ab", size=[1, 2])

    assert selected(cases, for_each="database") == [
        ("sqlite", "a", 1),
        ("sqlite", "b", 2),
        ("mariadb", "a", 1),
        ("mariadb", "b", 2),
    ]


def test_unhashable_values_and_equal_values_of_different_types_are_told_apart():
    assert each_choice(product(value=[0, False, {"cpus": 1}, {"cpus": 2}])) == [0, 1, 2, 3]

"""Every stage passes its examples, and an incomplete stage file is reported by name."""

from types import ModuleType

import numpy as np
import pytest

from fleet.model.errors import InvariantViolation
from fleet.placement.cluster_view import ClusterView
from fleet.placement.pipeline import walk_stages
from fleet.placement.query import PlacementQuery
from fleet.placement.stage import DropReason, Example, Filter, NamedStage, all_stages, own_strategies, read_stages
from tests.documents import a_document, a_node
from tests.support.placement.stage_order import PROMISED
from tests.unit.placement.decisions import request_of

CASES = [
    pytest.param(item, example, id=f"{item.name}: {example.text}")
    for item in all_stages()
    for example in item.stage.examples
]
A_REASON = DropReason("too_red", "the node is red")


def test_stages_are_in_documented_order() -> None:
    assert list(PROMISED.items()) == [
        (item.stage.order, item.name) for item in all_stages() if item.name in PROMISED.values()
    ]


@pytest.mark.parametrize(("item", "example"), CASES)
def test_example(item: NamedStage, example: Example) -> None:
    others = [a_node(**other) for other in example.others]
    document = a_document(a_node(**example.node), *others, config=example.config, instances=example.instances)
    frame = ClusterView.from_json({**document, "networks": list(example.networks)}).frame

    steps = walk_stages([item], PlacementQuery.of(request_of(**example.request), frame), frame, explain=True).steps

    dropping = [step for step in steps if not step.overridden and step.dropped()[0]]
    assert len(steps) <= 1
    assert example.reason == (dropping[0].reason_at(0) if dropping else None)


def test_reason_codes_are_unique_per_stage() -> None:
    for item in all_stages():
        codes = [reason.code for reason in item.stage.reasons]

        assert len(codes) == len(set(codes)), item.name


def test_every_strategy_describes_its_order() -> None:
    names = ["balanced", "best-fit", "binpack", "keep-room", "load-aware", "spread", "spread-3"]
    assert sorted(own_strategies()) == names
    assert all(item.strategy.axis and item.text for item in own_strategies().values())


def a_stage_file(name: str, *, text: str = "", **changes: object) -> tuple[str, ModuleType]:
    module = ModuleType(name, text or f"{name}: drop red nodes.")
    parts = {
        "order": 7,
        "reasons": (A_REASON,),
        "examples": (Example("a red node is dropped", A_REASON),),
        "drops": lambda query, frame: ((A_REASON, np.zeros(len(frame), dtype=np.bool_)),),
        "figures": lambda query, frame, at: {},
    }
    module.STAGE = Filter(**{**parts, **changes})  # type: ignore[attr-defined,arg-type]
    return name, module


def test_complete_stage_file_is_loaded_at_its_number() -> None:
    found = read_stages([a_stage_file("later", order=6.5), a_stage_file("sooner", order=6)])

    assert [item.name for item in found] == ["sooner", "later"]


@pytest.mark.parametrize(
    ("file", "problem"),
    [
        (a_stage_file("bare", text="Something else."), "stage bare has no docstring"),
        (a_stage_file("mute", reasons=()), "stage mute has no reasons"),
        (a_stage_file("vague", examples=()), "stage vague has no examples"),
        (
            a_stage_file("half", reasons=(A_REASON, DropReason("too_blue", "it is blue"))),
            "no example of reason too_blue",
        ),
        (("empty", ModuleType("empty", "empty: nothing.")), "stage empty has no STAGE"),
    ],
)
def test_incomplete_stage_file_fails_startup_with_its_name(file: tuple[str, ModuleType], problem: str) -> None:
    with pytest.raises(InvariantViolation, match=problem):
        read_stages([file])


def test_duplicate_stage_number_fails_startup() -> None:
    with pytest.raises(InvariantViolation, match="stages one and two both have order 7"):
        read_stages([a_stage_file("one"), a_stage_file("two")])

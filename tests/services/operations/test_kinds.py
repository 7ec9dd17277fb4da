"""Each kind of operation has all its parts. The table names modules by text, which mypy cannot follow."""

from importlib import import_module
from importlib.util import find_spec
from inspect import signature
from typing import Any

import pytest

from fleet.agent.engine.attempt import OperationAttempt
from fleet.model.lifecycle import OperationKind
from fleet.model.operations.operation import WorkResult
from fleet.services.base.calls import NodeCall
from fleet.services.operations.kinds import KINDS


def part_of(kind: OperationKind, module: str, name: str) -> Any:
    assert find_spec(module), f"{kind} lacks the module {module}"
    part = getattr(import_module(module), name, None)
    assert part is not None, f"{kind} lacks the function `{name}` in {module}"
    return part


@pytest.mark.parametrize("kind", OperationKind)
def test_kind_has_a_row(kind):
    assert kind in KINDS, f"{kind} lacks a row in services/operations/kinds.py"


@pytest.mark.parametrize("kind", KINDS)
def test_kind_has_a_first_call(kind):
    begin = part_of(kind, f"fleet.services.operations.{KINDS[kind].module}", "begin")

    assert isinstance(begin, NodeCall), f"`begin` of {kind} lacks the decorator @operation_call"
    required = [name for name, given in begin.signature.parameters.items() if given.default is given.empty]
    assert required == ["lease"], f"`begin` of {kind} must need only the held operation"


@pytest.mark.parametrize("kind", KINDS)
def test_kind_has_steps_on_the_node(kind):
    run = signature(part_of(kind, f"fleet.agent.{KINDS[kind].module}", "run"), eval_str=True)

    parameters = [parameter.annotation for parameter in run.parameters.values()]
    assert parameters == [OperationAttempt], f"`run` of {kind} must take only an OperationAttempt"
    assert run.return_annotation is WorkResult, f"`run` of {kind} must return a WorkResult"


def test_request_that_waits_behind_a_migration_follows_the_guest():
    waiting = {kind for kind, row in KINDS.items() if OperationKind.MIGRATE in row.waits_behind}
    bound_to_their_node = {OperationKind.MIGRATE, OperationKind.FORK, OperationKind.CLEAN}

    for kind in waiting - bound_to_their_node:
        assert KINDS[kind].follows_guest, f"{kind} may wait behind a migration, so its row needs follows_guest=True"

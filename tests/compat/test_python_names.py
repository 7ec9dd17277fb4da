"""The Python names that released collections, strategies, stages and scripts use keep their paths."""

import importlib
import pkgutil
import tomllib
from pathlib import Path

import pytest

from fleet.model.request import parse_placement_request
from fleet.placement.cluster_view import ClusterView
from fleet.placement.query import PlacementQuery
from tests.documents import a_document, a_node, a_request

NAMES = tomllib.loads(Path(__file__).with_name("python_names.toml").read_text())


@pytest.mark.parametrize("user", NAMES["modules"])
def test_names_can_be_imported(user):
    gone = [
        f"{module}.{name}"
        for module, names in NAMES["modules"][user].items()
        for name in names.split()
        if not hasattr(importlib.import_module(module), name)
    ]

    assert gone == []


@pytest.fixture(scope="module")
def given():
    """The arguments of a strategy or a stage, and their parts."""
    document = a_document(a_node(name="a", gpu_count=1), instances=[{"uuid": "i1", "node": "a"}])
    frame = ClusterView.from_json(document).frame
    query = PlacementQuery.of(parse_placement_request(a_request()), frame)
    return [
        query,
        query.request,
        query.amounts,
        frame,
        frame.config,
        frame.nodes,
        frame.nodes.attributes[0],
        frame.nodes.labelled("rack"),
        frame.sample,
        frame.instances,
        frame.instances["i1"],
        frame.gpus,
        frame.gpus.inventory(0),
        frame.supplies,
    ]


@pytest.mark.parametrize("path", NAMES["given"])
def test_arguments_of_strategies_and_stages_keep_their_attributes(path, given):
    (argument,) = [candidate for candidate in given if isinstance(candidate, pkgutil.resolve_name(path))]

    assert [name for name in NAMES["given"][path].split() if not hasattr(argument, name)] == []

"""The Python names of the last release that its manual shows, or that its Ansible collection imports, keep working."""

import importlib
import pkgutil
import tomllib
from pathlib import Path

import pytest

from fleet.client import Client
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
def client():
    with Client("http://fleet.invalid", "system", "key") as unconnected:
        yield unconnected


@pytest.mark.parametrize("collection", NAMES["collections"])
def test_collections_of_the_client_keep_their_methods(collection, client):
    methods = NAMES["collections"][collection].split()

    assert [name for name in methods if not hasattr(getattr(client, collection), name)] == []


@pytest.mark.parametrize("path", NAMES["attributes"])
def test_client_and_arguments_of_strategies_keep_their_attributes(path, client):
    frame = ClusterView.from_json(a_document(a_node(name="a"))).frame
    query = PlacementQuery.of(parse_placement_request(a_request()), frame)
    objects = [client, query, frame, frame.nodes, frame.nodes.attributes[0], frame.nodes.labelled("rack")]
    (shown,) = [candidate for candidate in objects if isinstance(candidate, pkgutil.resolve_name(path))]

    assert [name for name in NAMES["attributes"][path].split() if not hasattr(shown, name)] == []

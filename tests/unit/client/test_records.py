"""The client's types against those of the API, and against answers of other releases."""

import subprocess
import sys
from dataclasses import fields
from datetime import UTC, datetime

import pytest

from fleet.api import instance_schemas
from fleet.api.routers import (
    claims,
    disk_snapshots,
    grants,
    identity_provider,
    images,
    namespaces,
    networks,
    nodes,
    operations,
    quotas,
    rebalance,
    status,
    tasks,
)
from fleet.client import Instance, NewKey, UnexpectedResponse, records
from fleet.client.grants import ProviderSettings
from fleet.client.instances import InstanceChanges, InstanceFields
from fleet.client.namespaces import ClaimChanges, RotateOptions
from fleet.client.networks import NetworkChanges
from fleet.client.nodes import DrainOptions, EvacuateOptions, NodeFields, RebalanceOptions
from fleet.model.instances.update import InstanceUpdate
from fleet.model.request import InstanceRequest
from fleet.services.inventory.nodes import NodeBody


@pytest.mark.parametrize(
    ("record", "answer"),
    [
        (records.UpdatedInstance, instance_schemas.UpdatedAnswer),
        (records.Operation, operations.OperationAnswer),
        (records.Image, images.ImageAnswer),
        (records.Network, networks.NetworkAnswer),
        (records.NetworkInterface, networks.NetworkInterfaceAnswer),
        (records.Snapshot, disk_snapshots.SnapshotAnswer),
        (records.Node, nodes.NodeAnswer),
        (records.Task, tasks.TaskAnswer),
        (records.Namespace, namespaces.NamespaceAnswer),
        (records.NewKey, namespaces.NewKeyAnswer),
        (records.IdentityProvider, identity_provider.ProviderAnswer),
        (records.NewGrant, grants.NewGrantAnswer),
        (records.Person, grants.PersonAnswer),
        (records.Quota, quotas.QuotaAnswer),
        (records.Claim, claims.ClaimAnswer),
        (records.Status, status.StatusAnswer),
        (records.StatusCheck, status.StatusCheckAnswer),
    ],
)
def test_record_has_every_field_of_the_answer(record, answer):
    assert {field.name for field in fields(record)} - {"raw"} == set(answer.model_fields)


@pytest.mark.parametrize(
    ("arguments", "body", "positional"),
    [
        # Only fleet sets the last three.
        (InstanceFields, InstanceRequest, {"name", "interfaces", "basic_filters", "identity", "variables_reset"}),
        (InstanceChanges, InstanceUpdate, set()),
        (NodeFields, NodeBody, {"name"}),
        (DrainOptions, nodes.DrainBody, set()),
        (EvacuateOptions, nodes.EvacuateBody, set()),
        (RebalanceOptions, rebalance.RebalanceBody, set()),
        (RotateOptions, namespaces.RotateBody, set()),
        (ProviderSettings, identity_provider.ProviderBody, set()),
        (ClaimChanges, claims.ClaimFields, set()),
        (NetworkChanges, networks.NetworkFields, set()),
    ],
)
def test_method_takes_every_field_of_the_body(arguments, body, positional):
    assert set(arguments.__annotations__) | positional == set(body.model_fields)


def test_answer_of_another_release_is_read():
    instance = Instance.of(
        {"uuid": "u", "state": "hibernating", "colour": "red", "created_at": "2026-01-02T03:04:05.5Z"}
    )

    assert (instance.state, instance.raw["colour"]) == ("hibernating", "red")
    assert instance.created_at == datetime(2026, 1, 2, 3, 4, 5, 500_000, UTC)
    assert (instance.tags, instance.placement.labels, instance.protected, instance.waiting) == ({}, {}, False, None)


@pytest.mark.parametrize("document", [None, "<html>", {"tags": [1]}, {"created_at": "today"}])
def test_answer_of_another_program_is_refused(document):
    with pytest.raises(UnexpectedResponse, match="no Instance"):
        Instance.of(document)


def test_automatic_address_comes_before_what_the_guest_reports():
    automatic = {"addresses": ["192.0.2.7/24"], "automatic": True}

    for reported in (["192.0.2.9"], ["192.0.2.9", "192.0.2.7"]):
        instance = Instance.of({"interfaces": [automatic], "addresses": reported})
        assert instance.known_addresses == ["192.0.2.7", "192.0.2.9"]


def test_new_key_is_not_in_its_repr():
    key = NewKey.of({"name": "ci", "key": "hush"})

    assert key.key == "hush"
    assert "hush" not in repr(key)


def test_import_loads_nothing_of_the_server():
    program = """
import sys
from fleet.client import *
client = Client("http://127.0.0.1", key="unused")
for name in dir(client):
    getattr(client, name)  # imports the collections
print(*sys.modules)
"""

    loaded = subprocess.check_output([sys.executable, "-c", program], text=True, timeout=60).split()

    assert {"pydantic", "sqlalchemy", "fastapi", "numpy", "typer", "rich"}.isdisjoint(loaded)
    assert {name.split(".")[1] for name in loaded if name.startswith("fleet.")} == {
        "client",
        "arch_names",
        "limited_file",
        "names",
        "release",
    }

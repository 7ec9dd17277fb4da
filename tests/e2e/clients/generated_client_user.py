"""A program on top of the generated package `fleet_client`. It runs in the generator's environment: URL KEY NODE."""

import importlib
import inspect
import pkgutil
import sys
from datetime import datetime

import fleet_client.api
from fleet_client import AuthenticatedClient, Client, models
from fleet_client.api.instances import instance_create, instance_delete, instance_list, instance_show, instance_update
from fleet_client.api.namespaces import login
from fleet_client.api.nodes import node_show, node_update
from fleet_client.api.operations import operation_show


def use_an_instance(client, node):
    on_node = models.PlacementRule(
        resource=models.Resource.METAL_SERVER,
        operator=models.Operator.HAS,
        tags=models.PlacementRuleTags.from_dict({"only": node}),
    )
    request = models.InstanceRequest(
        name=node,
        cpus=1,
        memory_mb=64,
        tags=models.InstanceRequestTags.from_dict({"role": "web"}),
        placement_rules=[models.AnyOfRules(any_of=[on_node])],
        affinity=models.TagAffinity(prefer_without_tag=["role=web"]),
    )
    created = instance_create.sync(client=client, body=request)
    assert isinstance(created, models.CreatedAnswer), created

    shown = instance_show.sync(created.uuid, client=client)
    assert (shown.node, shown.state) == (node, models.InstanceState.CREATING)
    assert (shown.placement_rules, shown.affinity) == (request.placement_rules, request.affinity)
    assert isinstance(shown.created_at, datetime)
    assert shown.actions["delete"] is None
    (listed,) = instance_list.sync(client=client, name=node, state=models.InstanceState.CREATING).items
    listed.actions = shown.actions  # a list has none
    assert listed == shown
    assert operation_show.sync(created.operation_id, client=client).state is models.OperationState.PENDING

    request.name = "too-large"
    request.cpus = 999_999
    assert instance_create.sync(client=client, body=request).code is models.ProblemCode.OUT_OF_CAPACITY

    # An update must send only what it was given, or it would reset the other fields.
    for change in ({"protected": True}, {"name": "renamed"}, {"protected": False}):
        updated = instance_update.sync(created.uuid, client=client, body=models.InstanceUpdate(**change))
        assert updated.changed == list(change), updated
    node_update.sync(node, client=client, body=models.NodeChange(region="eu"))
    assert node_show.sync(node, client=client).backend == "simulated"
    return created.uuid


def read_everything(client):
    """Call each GET that needs no argument. The client raises an exception for an answer that it cannot parse."""
    for found in pkgutil.walk_packages(fleet_client.api.__path__, "fleet_client.api."):
        module = importlib.import_module(found.name)
        if not found.ispkg and '"method": "get"' in inspect.getsource(module):
            parameters = inspect.signature(module.sync_detailed).parameters.values()
            if [parameter.name for parameter in parameters if parameter.default is parameter.empty] == ["client"]:
                operation = found.name.rpartition(".")[2]
                status = 404 if operation in {"maintenance_show", "snapshot_policy_show"} else 200  # there is none
                assert module.sync_detailed(client=client).status_code == status, operation
                print(operation)


def main(url, key, node):
    token = login.sync(client=Client(url), body=models.LoginBody(namespace="system", key=key)).token
    with AuthenticatedClient(url, token, raise_on_unexpected_status=True) as client:
        uuid = use_an_instance(client, node)
        read_everything(client)
        assert instance_delete.sync(uuid, client=client).state is models.InstanceState.DELETING


if __name__ == "__main__":
    main(*sys.argv[1:])

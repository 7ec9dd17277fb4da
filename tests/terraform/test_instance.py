"""What a read makes of a pin that differs from the state's, and an apply of a missed goal."""

from types import SimpleNamespace

import pytest
from tf.utils import Diagnostics

from fleet.terraform.connection import SETTINGS, Connection
from fleet.terraform.instance import InstanceResource
from tests.support.api import ended_work
from tests.support.api.instance_json import shown_instance
from tests.support.api.scripted_api import scripted_api

UUID = "0b1d6f0e-5a0c-4c5e-9d57-3f1f6f6a7c11"
SHOWN = {
    "uuid": UUID,
    "name": "web",
    "state": "running",
    "cpus": 1,
    "memory_mb": 64,
    "disk_gb": 1,
    "image": "",
    "pending_resize": None,
    "metadata": {},
    "placement_rules": [],
    "affinity": None,
    "user_data_sha256": None,
}


@pytest.mark.parametrize(
    ("node", "pin", "warnings"),
    [("n2", "n1", []), ("n1", "n2", ["instance web is pinned to n2, but is on n1"])],
    ids=["moved with its instance", "forced"],
)
def test_read_keeps_the_configured_pin_unless_the_new_one_does_not_hold(node, pin, warnings):
    context = SimpleNamespace(diagnostics=Diagnostics())
    with scripted_api() as api:
        api.answers.append((200, shown_instance(**SHOWN, node=node, placement={"node": "n2", "labels": {}}), {}))
        connection = Connection({"FLEET_URL": api.url, "FLEET_KEY": "key"})
        connection.open(dict.fromkeys(setting.name for setting in SETTINGS))
        resource = InstanceResource(connection)
        unset = dict.fromkeys(attribute.name for attribute in resource.get_schema().attributes)

        with connection.client:
            state = resource.read(context, unset | {"id": UUID, "pin": "n1"})

    assert [diagnostic.summary for diagnostic in context.diagnostics.to_pb()] == warnings
    assert state["pin"] == pin


def test_create_whose_guest_has_crashed_fails_and_is_in_the_state(monkeypatch):
    ended_work.ended_work(monkeypatch).instance |= {"state": "stopped", "error": "guest crashed"}
    context = SimpleNamespace(diagnostics=Diagnostics())
    with scripted_api() as api:  # for the login
        connection = Connection({"FLEET_URL": api.url, "FLEET_KEY": "key"})
        connection.open(dict.fromkeys(setting.name for setting in SETTINGS))
    resource = InstanceResource(connection)
    unset = dict.fromkeys(attribute.name for attribute in resource.get_schema().attributes)
    plan = resource.plan_create(unset | {"name": "web", "cpus": 1, "memory_mb": 64})

    with connection.client:
        state = resource.create(context, plan.state)

    summaries = [diagnostic.summary for diagnostic in context.diagnostics.to_pb()]
    assert summaries == ["instance web is in state stopped: guest crashed"]
    assert state["id"] == ended_work.UUID


@pytest.mark.parametrize(
    ("namespace", "admin", "tag", "problem"),
    [
        ("shop", True, None, None),
        ("system", False, None, None),
        ("shop", False, None, "instance web belongs to the namespace shop"),
        ("system", False, "role=web", "instance web is deleted, or lacks the tag role=web"),
    ],
)
def test_an_unseen_instance_leaves_the_state_only_if_the_key_would_see_it(namespace, admin, tag, problem):
    context = SimpleNamespace(diagnostics=Diagnostics())
    caller = {"namespace": "system", "role": "viewer" if admin else "operator", "permissions": []}
    with scripted_api() as api:
        api.answers.append((404, {"code": "not_found", "detail": "no such instance"}, {}))
        api.answers.append((200, caller | {"admin": admin, "tag": tag}, {}))
        connection = Connection({"FLEET_URL": api.url, "FLEET_KEY": "key"})
        connection.open(dict.fromkeys(setting.name for setting in SETTINGS))
        resource = InstanceResource(connection)
        unset = dict.fromkeys(attribute.name for attribute in resource.get_schema().attributes)

        with connection.client:
            resource.read(context, unset | {"id": UUID, "name": "web", "namespace": namespace})

    assert [diagnostic.summary for diagnostic in context.diagnostics.to_pb()] == ([problem] if problem else [])

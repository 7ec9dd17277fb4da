"""A node's hypervisor details: its worker's report, and guests that do not return memory."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing

import pytest

from fleet.ledger.db.database import Database
from fleet.ledger.nodes import node_registry
from tests.support.api.served import METRICS, As, Ended, Names, Served, assert_problem

WORKER = {"version": "libvirt 9.0", "networks": ["lan"], "machines": ["q1", "q2", "q3", "q4", "q5"], "cpu_models": []}


@pytest.fixture
def libvirt_node(admin: As, new_name: Names) -> str:
    """A cordoned node of libvirt's, without a worker."""
    name = new_name("hv")
    assert admin.post("/nodes", {"name": name, "backend": "libvirt"}).status_code == 201
    admin.post(f"/nodes/{name}/cordon")
    return name


def test_node_shows_worker_report(served: Served, admin: As, fleet: Callable[..., Ended], libvirt_node: str) -> None:
    assert admin.get(f"/nodes/{libvirt_node}").json()["worker"] is None
    assert "created, no worker" in fleet("node", "list").out
    assert "no worker" in fleet("node", "show", libvirt_node).out

    with closing(Database(served.database_url)) as db:
        assert node_registry.report_worker(db, libvirt_node, WORKER)

    defaults = {
        "cpu_features": [],
        "emulated": False,
        "features": [],
        "user_networks": [],
        "closed_networks": [],
    }
    assert admin.get(f"/nodes/{libvirt_node}").json()["worker"] == WORKER | defaults
    shown = fleet("node", "show", libvirt_node).out
    assert "q1 q2 q3 q4 and 1 more" in shown
    assert "no worker" not in shown


def test_node_list_marks_failing_nodes(
    served: Served, admin: As, fleet: Callable[..., Ended], libvirt_node: str
) -> None:
    with closing(Database(served.database_url)) as db:
        node = node_registry.get(db, libvirt_node)
        assert node is not None
        node_registry.create_failed(db, node.node_id, libvirt_node, "libvirt did not answer")

        assert admin.get(f"/nodes/{libvirt_node}").json()["ranks_last_until"] is not None
        assert "created, no worker, creates fail, last until" in fleet("node", "list").out
        assert "libvirt did not answer" in fleet("node", "events", libvirt_node).out
        node_registry.create_worked(db, node.node_id)
        assert "creates fail" not in fleet("node", "list").out


def test_node_lists_guests_without_free_page_reporting(
    admin: As, fleet: Callable[..., Ended], libvirt_node: str
) -> None:
    sample = {**METRICS, "guests_without_page_reporting": [{"uuid": "u-1", "name": "old-web"}]}
    assert admin.put(f"/nodes/{libvirt_node}/metrics", {"metrics": sample}).status_code == 200

    shown = fleet("node", "show", libvirt_node).out

    assert "lack free page reporting" in shown
    assert shown.splitlines()[-1].split() == ["old-web", "u-1"]
    wrong = {**METRICS, "guests_without_page_reporting": ["old-web"]}
    answer = admin.put(f"/nodes/{libvirt_node}/metrics", {"metrics": wrong})
    assert_problem(answer, 400, "invalid_request", "metrics")

"""Each way to a node takes one under pressure last. `n2` is pressed, and is otherwise the best node."""

import pytest

from fleet.ledger.nodes import node_registry
from fleet.ledger.records import instances
from fleet.ledger.records.control_plane import cluster_config
from fleet.model.access.actor import FLEET
from fleet.model.request import InstanceRequest
from fleet.services.operations.creation.create_batch import WaitingCreate, create_batch
from fleet.services.operations.creation.wait_queue import WaitQueue
from tests.support.api.api_client import client_for
from tests.support.ledger.fleet_setup import execute
from tests.support.rigs import sites

pytestmark = pytest.mark.system

site_on_emptied_ledger = sites.site_on_emptied_ledger
LIKES_WEB = {"affinity": {"prefer_with_tag": ["role=web"]}}
TOGETHER = {"tags": {"role": "app"}, "affinity": {"require_with_tag": ["role=app"]}}
PRESS = """
    UPDATE node_metrics SET metrics = JSON_SET(metrics, '$.under_cpu_pressure', TRUE)
    WHERE node_id = (SELECT id FROM nodes WHERE name = 'n2')
"""


@pytest.fixture
def site(site_on_emptied_ledger):
    site = site_on_emptied_ledger
    cluster_config.store(site.db, "PRESSURE_SECONDS", "3600", by=FLEET)
    cluster_config.store(site.db, "SCHEDULER_CACHE_TIMEOUT", "0", by=FLEET)
    site.context.configuration.forget()
    site.carry_out(site.create("web", tags={"role": "web"}, placement={"node": "n2"}).operation_id)
    return site


def press(site, *, calm_slots):
    """Leave `n2`, and `n3` with a load over its target and room for so many guests."""
    site.schedule("cordoned", "n4")
    node_registry.update(site.db, "n3", {"max_instances": calm_slots}, by=FLEET)
    site.publish("n3", cpu_load_1=500, storage="nfs")
    execute(site.db, PRESS)
    site.publish("n2", pressure_memory=0, storage="nfs")
    site.context.views.refresh()  # as the API does in the background


def homes(site, uuids):
    return sorted(site.instance(uuid).node for uuid in uuids)


@pytest.mark.parametrize("body", [{}, LIKES_WEB])
def test_drain(site, body):
    guests = site.fill(3, **body)
    press(site, calm_slots=2)
    assert site.run(site.drain()).state == "done"
    assert homes(site, guests) == ["n2", "n3", "n3"]


@pytest.mark.parametrize("body", [{}, LIKES_WEB])
def test_evacuation(site, body):
    site.publish("n1", storage="nfs")
    guests = site.fill(3, **body)
    press(site, calm_slots=2)
    assert site.run(site.evacuate()).state == "done"
    assert homes(site, guests) == ["n2", "n3", "n3"]


@pytest.mark.parametrize("start", ["drain", "evacuate"])
@pytest.mark.parametrize(("calm_slots", "home"), [(3, "n3"), (2, "n2")])
def test_group(site, start, calm_slots, home):
    site.publish("n1", storage="nfs")
    guests = site.fill(1, tags=TOGETHER["tags"]) + site.fill(2, **TOGETHER)
    press(site, calm_slots=calm_slots)
    assert site.run(getattr(site, start)()).state == "done"
    assert homes(site, guests) == [home] * 3


@pytest.mark.parametrize("body", [{}, LIKES_WEB])
def test_batch(site, body):
    site.schedule("cordoned", "n1")
    press(site, calm_slots=2)
    request = InstanceRequest.model_validate({"cpus": 1, "memory_mb": 64, **body})
    made = create_batch(site.context, [WaitingCreate("system", request, by=FLEET)] * 3)
    created = [answer() if callable(answer) else answer for answer in made]  # some continue alone
    assert sorted(one.node for one in created) == ["n2", "n3", "n3"]


@pytest.mark.parametrize("body", [{}, LIKES_WEB])
def test_waiting_creates(site, body, monkeypatch):
    monkeypatch.setattr("fleet.services.operations.creation.wait_queue.SLICE_SECONDS", 600)
    press(site, calm_slots=2)
    site.schedule("cordoned", "n1")
    site.limit("n2", 1)
    site.limit("n3", 0)
    guests = [site.accept(wait_for_capacity_seconds=600, **body).uuid for _ in range(3)]
    assert {instances.get(site.db, uuid).node for uuid in guests} == {None}
    site.limit("n2", 9)
    press(site, calm_slots=2)
    WaitQueue(site.context).advance()
    assert [site.instance(uuid).node for uuid in guests] == ["n3", "n3", "n2"]


@pytest.mark.parametrize("body", [{}, LIKES_WEB])
@pytest.mark.parametrize(("calm_slots", "home"), [(1, "n3"), (0, "n2")])
def test_move_for_a_resize(site, body, calm_slots, home):
    (guest,) = site.fill(1, **body)
    site.publish("n1", cpu_schedulable=1)
    press(site, calm_slots=calm_slots)
    with client_for(site.context) as client:
        response = client.post(f"/instances/{guest}/resize", json={"cpus": 8, "memory_mb": 512})
    assert response.status_code == 202, response.text
    names = {node.node_id: node.name for node in node_registry.listing(site.db, 9)}
    assert {names[node_id] for node_id, _ in site.charges(guest)} == {"n1", home}

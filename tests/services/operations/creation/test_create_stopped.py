"""A create that ends stopped. Its guest must not boot on any way to that state."""

import pytest
from pydantic import ValidationError

from fleet.model.access.actor import FLEET
from fleet.model.lifecycle import OperationKind
from fleet.model.request import InstanceRequest
from fleet.services.operations.creation.create import create_instance
from fleet.services.operations.power.power import change_power
from tests.support.rigs import sites
from tests.support.rigs.sites import Outage

pytestmark = pytest.mark.system

site = sites.site_on_emptied_ledger
REQUEST = InstanceRequest(name="quiet", cpus=1, memory_mb=64, disk_gb=1, stopped=True)


def test_guest_first_boots_at_a_start(site: Outage) -> None:
    created = create_instance(site.context, "system", REQUEST, by=FLEET)

    assert site.carry_out(created.operation_id) == "done"
    assert (site.instance(created.uuid).state, site.states(created.node)) == ("stopped", {"quiet": "shut_off"})
    assert site.differences() == []

    site.carry_out(change_power(site.context, created.uuid, None, OperationKind.START, by=FLEET).operation_id)
    assert (site.instance(created.uuid).state, site.states(created.node)) == ("running", {"quiet": "running"})


@pytest.mark.parametrize(
    ("was_started", "state", "domain"), [(False, "stopped", "shut_off"), (True, "running", "running")]
)
def test_evacuation_boots_it_only_if_it_was_started(site: Outage, was_started: bool, state: str, domain: str) -> None:
    created = create_instance(site.context, "system", REQUEST, by=FLEET)
    if was_started:
        site.carry_out(created.operation_id)
        site.carry_out(change_power(site.context, created.uuid, None, OperationKind.START, by=FLEET).operation_id)

    site.run(site.evacuate(created.node, rebuild=True))

    instance = site.instance(created.uuid)
    assert instance.node != created.node
    assert (instance.state, site.states(instance.node)) == (state, {"quiet": domain})


def test_external_instance_cannot_be_stopped() -> None:
    with pytest.raises(ValidationError, match="cannot be combined with stopped"):
        InstanceRequest(cpus=1, memory_mb=64, stopped=True, external=True)

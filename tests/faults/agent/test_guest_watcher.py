"""The watcher records guest changes that no operation caused, and ignores unknown states."""

from __future__ import annotations

from dataclasses import replace
from ipaddress import ip_address

import pytest

from fleet.agent.node.guests import GuestWatcher
from fleet.hypervisor.simulated.driver import SimulatedHypervisor
from fleet.ledger.nodes import node_registry
from fleet.ledger.records import events, operations
from fleet.model.access.actor import FLEET
from fleet.model.domains.domain import DomainState, StopCause
from fleet.model.domains.driver_errors import Fault, HypervisorError
from fleet.model.domains.guest_info import GuestInfo
from fleet.model.guest import user_data_digest
from fleet.model.lifecycle import InstanceState, OperationKind
from fleet.model.nodes.abilities import Abilities
from fleet.model.operations.operation import WorkResult
from fleet.services.operations.engine import held_operation
from fleet.services.operations.power.power import change_power
from tests.support.ledger import fleet_setup
from tests.support.rigs.rig import Rig


@pytest.fixture
def guest(rig: Rig) -> str:
    created = rig.create()
    assert rig.carry_out(created.operation_id) is WorkResult.DONE
    return created.uuid


def look(rig: Rig, uuid: str) -> bool:
    node = rig.instance(uuid).node
    assert node
    return GuestWatcher(rig.as_node(node), node, rig.driver(node)).poll()


def put(rig: Rig, uuid: str, state: DomainState, stopped_by: StopCause | None = None) -> None:
    """Set the domain's state without an operation."""
    [home] = rig.homes(uuid)
    driver = rig.driver(home)
    assert isinstance(driver, SimulatedHypervisor)
    [domain] = [domain for domain in driver.domains() if domain.uuid == uuid]
    driver.put(replace(domain, state=state, stopped_by=stopped_by))


def last_event(rig: Rig, uuid: str) -> tuple[str, str]:
    event = events.listing(rig.db, "instance", uuid)[0]
    return event.message, event.level


@pytest.mark.parametrize(
    ("cause", "message", "level"),
    [
        (StopCause.GUEST, "guest powered itself off", "info"),
        (StopCause.FORCED, "guest was stopped on its node", "info"),
        (StopCause.CRASHED, "guest crashed", "error"),
    ],
)
def test_guest_that_went_off_is_stopped_and_stays_off(
    rig: Rig, guest: str, cause: StopCause, message: str, level: str
) -> None:
    put(rig, guest, DomainState.SHUT_OFF, cause)
    for _ in range(2):
        look(rig, guest)

    found = rig.instance(guest)
    assert (found.state, found.error) == (InstanceState.STOPPED, message if level == "error" else None)
    assert last_event(rig, guest) == (message, level)
    assert operations.listing(rig.db, 10, instance=guest)[0].kind is OperationKind.CREATE
    assert (len(rig.charges(guest)), rig.differences()) == (1, [])


def test_watcher_rechecks_soon_until_shutoff_is_recorded(rig: Rig, guest: str) -> None:
    put(rig, guest, DomainState.SHUT_OFF, StopCause.CRASHED)
    assert [look(rig, guest), look(rig, guest)] == [False, True]


def test_guest_is_started_again_after_its_host_restarted(rig: Rig, guest: str) -> None:
    put(rig, guest, DomainState.SHUT_OFF, StopCause.HOST)
    for _ in range(2):
        look(rig, guest)

    [start, _] = operations.listing(rig.db, 10, instance=guest)
    assert start.kind is OperationKind.START
    assert rig.carry_out(start.uuid) is WorkResult.DONE
    assert rig.instance(guest).state is InstanceState.RUNNING
    look(rig, guest)
    assert len(operations.listing(rig.db, 10, instance=guest)) == 2


def test_start_after_restart_is_tried_again_when_its_node_refuses(
    rig: Rig, guest: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(held_operation, "RETRY_SECONDS_FIRST", 0.02)
    put(rig, guest, DomainState.SHUT_OFF, StopCause.HOST)
    [home] = rig.homes(guest)
    rig.set_faults(home, {"failures": {"start": {"probability": 1, "fault": "refused"}}})
    look(rig, guest)
    start = operations.listing(rig.db, 1, instance=guest)[0].uuid

    assert rig.carry_out(start) is WorkResult.RETRY
    rig.set_faults(home, {})
    rig.wait_for_pauses()
    assert rig.carry_out(start) is WorkResult.DONE
    assert rig.instance(guest).state is InstanceState.RUNNING


def test_stopped_instance_stays_off_after_its_host_restarted(rig: Rig, guest: str) -> None:
    stop = change_power(rig.context, guest, None, OperationKind.STOP, by=FLEET).operation_id
    assert stop
    rig.carry_out(stop)
    put(rig, guest, DomainState.SHUT_OFF, StopCause.HOST)

    look(rig, guest)

    assert rig.instance(guest).state is InstanceState.STOPPED
    assert len(operations.listing(rig.db, 10, instance=guest)) == 2


def test_guest_started_on_its_node_runs(rig: Rig, guest: str) -> None:
    put(rig, guest, DomainState.SHUT_OFF, StopCause.GUEST)
    look(rig, guest)
    put(rig, guest, DomainState.RUNNING)
    look(rig, guest)

    assert rig.instance(guest).state is InstanceState.RUNNING
    assert last_event(rig, guest) == ("guest was started on its node", "info")


@pytest.mark.parametrize("state", sorted(set(DomainState) - {DomainState.RUNNING, DomainState.CRASHED}))
def test_states_without_cause_are_ignored(rig: Rig, guest: str, state: DomainState) -> None:
    before = rig.instance(guest)
    put(rig, guest, state)
    look(rig, guest)
    assert rig.instance(guest) == before


def test_unreachable_hypervisor_or_missing_domain_changes_nothing(rig: Rig, guest: str) -> None:
    before = rig.instance(guest)
    [home] = rig.homes(guest)
    rig.set_faults(home, {"failures": {"domains": {"probability": 1, "fault": "unreachable"}}})
    with pytest.raises(HypervisorError):
        look(rig, guest)
    rig.set_faults(home, {})
    rig.driver(home).delete(guest)
    look(rig, guest)
    assert rig.instance(guest) == before


def test_operation_under_way_is_left_to_its_worker(rig: Rig, guest: str, monkeypatch: pytest.MonkeyPatch) -> None:
    stop = change_power(rig.context, guest, None, OperationKind.STOP, by=FLEET).operation_id
    assert stop
    put(rig, guest, DomainState.SHUT_OFF, StopCause.GUEST)
    look(rig, guest)
    assert rig.instance(guest).state is InstanceState.RUNNING

    # The operation ends between the two reads, so the node's state is older than the ledger's.
    listed = SimulatedHypervisor.domains
    rig.carry_out(stop)
    put(rig, guest, DomainState.RUNNING)

    def domains(self: SimulatedHypervisor) -> object:
        found = listed(self)
        monkeypatch.undo()
        start = change_power(rig.context, guest, None, OperationKind.START, by=FLEET).operation_id
        assert start
        rig.carry_out(start)
        return found

    monkeypatch.setattr(SimulatedHypervisor, "domains", domains)
    look(rig, guest)
    assert last_event(rig, guest) == ("instance started", "info")


def test_user_data_of_a_rebuilt_instance_returns_from_its_seed(
    rig: Rig, guest: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    fleet_setup.execute(rig.db, "UPDATE instances SET user_data_sha256 = :digest", digest=user_data_digest("#!/bin/sh"))
    monkeypatch.setattr(SimulatedHypervisor, "user_data", lambda _, __: "#!/bin/sh")

    look(rig, guest)

    assert rig.instance(guest).request["user_data"] == "#!/bin/sh"


def test_address_and_abilities_are_refreshed(rig: Rig, guest: str, monkeypatch: pytest.MonkeyPatch) -> None:
    abilities = Abilities(version="libvirt 9", networks=("lan",))
    monkeypatch.setattr(SimulatedHypervisor, "abilities", lambda _: abilities)
    info = GuestInfo(machine="pc-q35-7.2")
    monkeypatch.setattr(SimulatedHypervisor, "guest", lambda _, __: info)
    look(rig, guest)
    info = GuestInfo(machine="pc-q35-7.2", addresses=("10.0.0.5",))
    assert look(rig, guest)

    found = rig.instance(guest)
    assert found.guest == {"machine": "pc-q35-7.2", "addresses": ["10.0.0.5"], "ports": {}}
    assert look(rig, guest)
    assert rig.instance(guest) == found
    put(rig, guest, DomainState.SHUT_OFF, StopCause.GUEST)
    info = GuestInfo(machine="pc-q35-7.2")
    look(rig, guest)
    found = rig.instance(guest)
    assert (found.state, found.guest["addresses"]) == (InstanceState.STOPPED, [])
    put(rig, guest, DomainState.RUNNING)
    assert not look(rig, guest)
    found = rig.instance(guest)
    node = node_registry.get(rig.db, found.node or "")
    assert node is not None
    offered = {
        "networks": ["lan"],
        "user_networks": [],
        "closed_networks": [],
        "unfilterable_networks": [],
        "absent_default": [],
        "same_bridge": [],
        "machines": [],
        "cpu_models": [],
        "features": [],
        "cpu_features": [],
        "emulated": False,
        "uefi_code": "",
        "secure_code": "",
        "landing": None,
        "no_migration": "",
    }
    assert node.worker == {"version": "libvirt 9", **offered}

    def silent(_self: object, _uuid: str) -> GuestInfo:
        raise HypervisorError(Fault.TIMED_OUT, "no answer")

    monkeypatch.setattr(SimulatedHypervisor, "guest", silent)
    assert look(rig, guest)
    assert rig.instance(guest) == found


def test_guest_whose_facts_cannot_be_read_does_not_end_the_round(rig, guest, monkeypatch):
    node = rig.instance(guest).node
    neighbour = rig.create("neighbour", placement={"node": node})
    rig.carry_out(neighbour.operation_id)
    for uuid in (guest, neighbour.uuid):
        put(rig, uuid, DomainState.SHUT_OFF, StopCause.GUEST)
    monkeypatch.setattr(SimulatedHypervisor, "guest", lambda _driver, _uuid: ip_address("none"))

    assert not look(rig, guest)

    assert [rig.instance(uuid).state for uuid in (guest, neighbour.uuid)] == [InstanceState.STOPPED] * 2

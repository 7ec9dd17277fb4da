"""What a node's daemons say between operations, on a clock that the test moves."""

import socketserver
import tempfile
import threading
from collections import Counter
from dataclasses import replace
from decimal import Decimal
from pathlib import Path

import pytest

from fleet.agent.node import reporter, revoked_certificates
from fleet.agent.node.domain_reports import INTERVAL_SECONDS
from fleet.agent.node.guests import SHUTDOWN_SECONDS
from fleet.agent.node.questions import answer_question
from fleet.agent.node.reporter import FAST_LOOK_SECONDS, LOOK_SECONDS, REPORT_SECONDS, Hint, Reporter
from fleet.agent.node.sampler import RealNode, Resources
from fleet.agent.power.sleep import POLL_SECONDS
from fleet.ledger.nodes import node_certificates, node_names, node_registry, samples
from fleet.ledger.nodes.node_certificates import Register
from fleet.ledger.nodes.node_registry import NodeIn
from fleet.ledger.records import operations
from fleet.measure import Paths, Reservations, ThisMachine
from fleet.model.access.actor import FLEET
from fleet.model.domains.domain import Domain, DomainState, PauseReason, StopCause
from fleet.model.domains.driver_errors import Fault, HypervisorError
from fleet.model.domains.guest_info import GuestInfo
from fleet.model.errors import ApiUnavailable
from fleet.model.instances.sizes import Size
from fleet.model.lifecycle import InstanceState, OperationKind
from fleet.model.nodes.abilities import Abilities
from fleet.queue.jobs import NOTICE, WakeUp
from fleet.services.access.authentication import Caller
from fleet.services.audit.adopt import adopt
from fleet.services.base.calls import NodeScope
from fleet.services.conditions import of_revocations
from fleet.services.operations.changes.resize_requests import resize_instance
from fleet.services.recovery import lost_node, removed_node
from tests.support.databases.error_injection import Injector
from tests.support.ledger.fleet_setup import execute
from tests.support.rigs.attempts import worker_of
from tests.support.rigs.operation_steps import assert_sizes, running
from tests.support.rigs.rig import WAIT_SECONDS_MAX, Rig
from tests.support.services.probed import severities

ADDRESS = "192.0.2.7"
FOREIGN = Domain(
    uuid="11111111-1111-4111-8111-111111111111",
    name="wiki",
    state=DomainState.RUNNING,
    vcpus=1,
    memory_mb=512,
    disk_gb=1,
    owned=False,
)


class Node:
    """The worker of n1, whose driver has abilities and facts like libvirt's."""

    def __init__(self, rig: Rig) -> None:
        self.rig = rig
        self.now = 0.0
        self.calls: list[str] = []
        self.is_cut_off = False
        self.control = rig.as_node("n1")
        self.addresses: dict[str, tuple[str, ...]] = {}
        self.driver = rig.driver("n1")
        self.driver.guest = lambda uuid: GuestInfo(machine="pc", addresses=self.addresses.get(uuid, ()))
        self.reporter = Reporter(
            replace(worker_of(rig.context, rig.drivers), control=self, node="n1", monotonic=lambda: self.now)
        )
        self.steps = {self.reporter.step: 0.0}  # when each is due

    def call(self, call, /, *args, **kwargs):
        self.calls.append(call.name)
        if self.is_cut_off:
            raise ApiUnavailable("no answer")
        return self.control.call(call, *args, **kwargs)

    def live(self, seconds: float) -> list[str]:
        """Let time pass, and return the calls that were made."""
        self.calls = []
        end = self.now + seconds
        while (due := min(self.steps.values())) <= end:
            self.now = max(self.now, due)
            step = min(self.steps, key=self.steps.get)
            pause = step()
            assert pause > 0
            self.steps[step] = self.now + pause
        self.now = end
        return self.calls

    def hint(self, hint: Hint) -> list[str]:
        self.reporter.hint(hint)
        self.steps[self.reporter.step] = self.now
        return self.live(0)

    def settle(self) -> None:
        """Leave the start behind, and stop just after a periodic report."""
        self.live(2 * REPORT_SECONDS)
        while not self.live(1):
            pass

    def put(self, uuid: str, **changes) -> None:
        [domain] = [domain for domain in self.driver.domains() if domain.uuid == uuid]
        self.driver.put(replace(domain, **changes))

    def has_sleep(self, uuid: str) -> bool:
        return operations.listing(self.rig.db, 1, instance=uuid)[0].kind is OperationKind.SLEEP


@pytest.fixture
def node(rig: Rig) -> Node:
    return Node(rig)


def test_idle_node_makes_two_calls_a_minute(rig: Rig, node: Node) -> None:
    for fields in ({}, {"sleep_after_idle_seconds": 86_400}):
        node.addresses[running(rig, "n1", **fields)] = (ADDRESS,)
    node.driver.put(FOREIGN)
    node.driver.abilities = lambda: Abilities(version="9.0")
    paths = Paths(instances=str(rig.instances_folder), blobs=str(rig.folder))
    reservations = Reservations(ram_gb=Decimal(0), cpu_threads=0, disk_gb=Decimal(0))
    measurer = RealNode("n1", ThisMachine(), node.driver, paths, reservations, is_hypervisor=True)
    node.steps[Resources(node, measurer, lambda: node.now).step] = 0.0

    assert {"samples.publish", "nodes.report"} <= set(node.live(0))
    node.live(REPORT_SECONDS + 1)
    assert Counter(node.live(10 * REPORT_SECONDS)) == {"samples.publish": 10, "nodes.report": 10}
    assert node.reporter.report.answer.guests is None


def test_pending_resize_costs_no_call_until_the_domain_changes(rig: Rig, node: Node) -> None:
    uuid = running(rig, "n1", max_cpus=1)
    rig.carry_out(resize_instance(rig.context, uuid, {"cpus": 2}, by=FLEET).operation_id)
    assert_sizes(rig, uuid, Size(1, 512, 1), Size(2, 512, 1))
    node.settle()
    assert node.live(5 * REPORT_SECONDS) == ["nodes.report"] * 5

    node.driver.stop(uuid)
    node.driver.start(uuid)
    node.live(REPORT_SECONDS)
    assert_sizes(rig, uuid, Size(2, 512, 1))


def test_create_costs_no_call_until_the_guest_has_its_address(rig: Rig, node: Node) -> None:
    node.settle()
    uuid = running(rig, "n1")
    assert node.hint(Hint.EVENT) + node.hint(Hint.OPERATION) + node.live(20) == []

    node.addresses[uuid] = (ADDRESS,)
    assert node.live(FAST_LOOK_SECONDS) == ["nodes.report", "guests.facts"]
    assert rig.instance(uuid).guest["addresses"] == [ADDRESS]
    assert node.live(REPORT_SECONDS - 5) == []


@pytest.mark.parametrize("has_event", [True, False])
def test_crash_is_reported_at_its_event_or_at_the_next_look(rig: Rig, node: Node, has_event: bool) -> None:
    uuid = running(rig, "n1")
    node.settle()
    node.put(uuid, state=DomainState.SHUT_OFF, stopped_by=StopCause.CRASHED)

    calls = node.hint(Hint.EVENT) if has_event else node.live(LOOK_SECONDS)

    assert calls[:2] == ["nodes.report", "guests.state"]
    assert rig.instance(uuid).state is InstanceState.STOPPED


def test_guest_that_ends_before_its_create_does_is_reported(rig: Rig, node: Node) -> None:
    node.settle()
    uuid = running(rig, "n1")
    node.put(uuid, state=DomainState.SHUT_OFF, stopped_by=StopCause.GUEST)
    node.hint(Hint.OPERATION)

    assert rig.instance(uuid).state is InstanceState.STOPPED


def test_stuck_shutdown_is_reported_without_an_event(rig: Rig, node: Node) -> None:
    uuid = running(rig, "n1")
    node.addresses[uuid] = (ADDRESS,)
    node.settle()
    node.put(uuid, state=DomainState.SHUTTING_DOWN)
    node.hint(Hint.EVENT)
    node.live(SHUTDOWN_SECONDS + 1)

    assert rig.instance(uuid).pause_reason == PauseReason.SHUTTING_DOWN


def test_new_sleepy_guests_sleep_on_time_and_one_by_one(rig: Rig, node: Node) -> None:
    node.settle()
    guests = [running(rig, "n1", sleep_after_idle_seconds=20) for _ in range(2)]
    node.hint(Hint.OPERATION)

    assert "guests.idle" not in node.live(19)
    node.live(1 + 2 * POLL_SECONDS)
    assert sorted(map(node.has_sleep, guests)) == [False, True]


@pytest.mark.parametrize("is_delivered", [True, False])
def test_adoption_is_seen_at_its_notice_or_at_the_next_report(rig: Rig, node: Node, is_delivered: bool) -> None:
    node.settle()
    node.driver.put(replace(FOREIGN, owned=True))  # as after the loss of the ledger
    asking = replace(rig.context, ask=lambda _node_id, question: answer_question(rig.drivers, "n1", question))
    adopt(asking, "n1", FOREIGN.uuid, by=FLEET)
    assert rig.context.flush_wake_ups(WAIT_SECONDS_MAX)
    assert rig.inbox().take(1) == NOTICE

    if is_delivered:
        node.hint(Hint.NOTICE)
    else:
        assert node.live(REPORT_SECONDS - 2) == []
        node.live(2)

    assert rig.instance(FOREIGN.uuid).guest["machine"] == "pc"


def test_vanished_guest_is_released_at_the_second_comparison(rig: Rig, node: Node) -> None:
    uuid = running(rig, "n1")
    node.settle()
    node.driver.delete(uuid)

    assert node.live(INTERVAL_SECONDS).count("domains.confirm") == 1
    assert rig.charges(uuid)
    node.live(INTERVAL_SECONDS)
    assert not rig.charges(uuid)
    assert set(node.live(2 * INTERVAL_SECONDS)) == {"nodes.report"}


@pytest.mark.parametrize("real_gb", [1, 3])
def test_false_disk_size_is_corrected_at_the_next_comparison(rig: Rig, node: Node, real_gb: int) -> None:
    uuid = running(rig, "n1", disk_gb=2)
    size = rig.instance(uuid).size
    node.settle()
    node.put(uuid, disk_gb=real_gb)

    node.live(INTERVAL_SECONDS + REPORT_SECONDS)

    assert_sizes(rig, uuid, size._replace(disk_gb=real_gb))
    assert "domains.compare" not in node.live(2 * INTERVAL_SECONDS)


def test_lasting_difference_reads_only_the_disks_that_differ(rig: Rig, node: Node) -> None:
    def some_disk_sizes(*, calls_max=None, seconds=None, only=None):
        sizes = node.driver.disk_sizes()
        uuids = [grown] if calls_max else [uuid for uuid in sizes if only is None or uuid in only]
        measured.update(uuids)
        return {uuid: sizes[uuid] for uuid in uuids}

    measured = set()
    running(rig, "n1")
    grown = running(rig, "n1")
    node.driver.put(replace(FOREIGN, owned=True))
    node.driver.some_disk_sizes = some_disk_sizes
    node.settle()
    node.put(grown, disk_gb=3)

    assert node.live(2 * INTERVAL_SECONDS).count("domains.compare") == 2
    assert (measured, rig.instance(grown).disk_gb) == ({grown}, 3)


def test_guest_that_has_lost_its_charge_is_charged_again(rig: Rig, node: Node) -> None:
    uuid = running(rig, "n1")
    node.settle()
    execute(rig.db, "DELETE FROM charges")

    node.live(INTERVAL_SECONDS + REPORT_SECONDS)

    assert rig.charges(uuid)
    assert node.reporter.report.answer.guests_digest


def test_node_that_is_registered_again_gets_its_guests_and_abilities_back(rig: Rig, node: Node) -> None:
    uuid = running(rig, "n1")
    node.driver.abilities = lambda: Abilities(version="9.0")
    node.settle()
    lost_node.give_up(rig.context, "n1", Caller(namespace="system"))
    node_registry.register(rig.db, NodeIn(name="n1", declared={"backend": "simulated"}), by=FLEET)
    node.hint(Hint.NOTICE)

    assert rig.instance(uuid).state is InstanceState.RUNNING
    assert node_registry.get(rig.db, "n1").worker["version"] == "9.0"


def test_new_ability_is_reported_at_the_next_look(rig: Rig, node: Node) -> None:
    node.driver.abilities = lambda: Abilities(version="9.0")
    node.settle()
    node.driver.abilities = lambda: Abilities(version="9.0", networks=("lan",))

    assert node.live(LOOK_SECONDS) == ["nodes.report"]
    assert node_registry.get(rig.db, "n1").worker["networks"] == ["lan"]


def test_unchanged_report_is_one_statement(rig: Rig, node: Node, injector: Injector) -> None:
    running(rig, "n1")
    node.driver.abilities = lambda: Abilities(version="9.0")
    node.settle()

    assert injector.count(lambda: node.live(REPORT_SECONDS)) == 1


def test_worker_follows_its_node_to_a_new_id(rig: Rig, node: Node) -> None:
    node.control = NodeScope(rig.db, rig.context)
    node.settle()
    samples.remove_node(rig.db, "n1", by=FLEET)
    execute(rig.db, "UPDATE nodes SET name = 'former' WHERE name = 'n1'")
    node.live(REPORT_SECONDS)
    assert node.reporter.report.node_ids() == []

    again, _ = node_registry.register(rig.db, NodeIn(name="n1", declared={"backend": "simulated"}), by=FLEET)
    node.live(reporter.UNREGISTERED_SECONDS)
    assert node.reporter.report.node_ids() == [again.node_id]


def test_outage_is_met_with_pauses_and_what_it_hid_is_reported(rig: Rig, node: Node) -> None:
    uuid = running(rig, "n1")
    node.settle()
    node.is_cut_off = True
    node.put(uuid, state=DomainState.SHUT_OFF, stopped_by=StopCause.CRASHED)
    node.hint(Hint.EVENT)
    node.live(60)
    assert 4 <= len(node.live(60)) <= 8

    node.is_cut_off = False
    node.live(reporter.PAUSE_SECONDS_MAX)
    assert rig.instance(uuid).state is InstanceState.STOPPED


def test_silent_hypervisor_causes_no_more_calls_and_hides_no_id(rig: Rig, node: Node) -> None:
    def silent():
        raise HypervisorError(Fault.UNREACHABLE, "libvirt is down")

    listing = node.driver.domains
    node.driver.abilities = silent
    node.driver.domains = silent
    assert node.live(5 * REPORT_SECONDS - 1) == ["nodes.report"] * 5
    assert node.reporter.report.node_ids() == [node.control.scope.node_id]

    node.live(2)
    node.driver.abilities = lambda: Abilities(version="9.0")
    node.driver.domains = listing
    node.live(LOOK_SECONDS)
    assert node_registry.get(rig.db, "n1").worker["version"] == "9.0"


def test_revoked_certificates_are_handed_over_until_the_host_refuses_them(
    rig: Rig, node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    certificate = "n2 0A 0000000a"
    answers = [b"", b"changed\n"]  # the first run fails
    received = []

    class Unit(socketserver.StreamRequestHandler):
        def handle(self) -> None:
            received.append(self.rfile.read().decode())
            self.wfile.write(answers.pop(0))

    register = Register(node_by_host={"n2": ""}, galera_members=[], issued=certificate, revoked="")
    node_certificates.record(rig.db, register)
    woken = []
    with tempfile.TemporaryDirectory() as folder, socketserver.UnixStreamServer(f"{folder}/socket", Unit) as server:
        monkeypatch.setattr(revoked_certificates, "SOCKET", Path(folder, "socket"))
        threading.Thread(target=server.serve_forever, daemon=True).start()
        node.settle()

        removed_node.remove(replace(rig.context, wake=woken.append), "n2", Caller(namespace="system"))

        assert WakeUp(NOTICE, node_names.ids(rig.db)["n1"]) in woken
        assert node.hint(Hint.NOTICE) == ["nodes.report", "nodes.revoked_certificates", "nodes.report_revocation"]
        assert severities(rig.db, of_revocations.probe(rig.db)) == {"revocation_failed:n1": "warning"}
        node.live(5 * REPORT_SECONDS)
        server.shutdown()
    assert severities(rig.db, of_revocations.probe(rig.db)) == {}
    assert received == [certificate, certificate]

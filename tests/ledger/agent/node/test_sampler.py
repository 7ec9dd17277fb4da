"""The resources daemon loop: when it publishes, and how samples report failures."""

from __future__ import annotations

import math
import uuid
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from decimal import Decimal
from pathlib import Path
from unittest.mock import Mock

import pytest
from structlog.testing import capture_logs

from fleet.agent.base.drivers import simulated_drivers
from fleet.agent.node.sampler import POLL_SECONDS, PROBE_SECONDS, PUBLISH_SECONDS, RealNode, Resources, SimulatedNodes
from fleet.backoff import phase
from fleet.config import load_settings
from fleet.hypervisor.simulated.driver import SimulatedHypervisor
from fleet.ledger.capacity import gpus
from fleet.ledger.db.database import Database
from fleet.ledger.nodes import node_names, node_registry, supplies, view_rows
from fleet.ledger.nodes.node_registry import NodeIn, NodeView
from fleet.ledger.nodes.samples import mark_missing
from fleet.ledger.records import events, operations
from fleet.ledger.records.access import namespaces
from fleet.ledger.records.control_plane.cluster_config import load, store
from fleet.measure import MachineGpus, Paths, Reservations, SimulatedFleet, ThisMachine, nodes_from
from fleet.measure.facts import GpuReading
from fleet.measure.gpus import READ_SECONDS
from fleet.measure.hardware.meter import HardwareMeter, ThisHardware
from fleet.model.access.actor import FLEET
from fleet.model.domains.domain import Domain, DomainState
from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.domains.driver_errors import Fault, HypervisorError
from fleet.model.errors import DatabaseUnavailable
from fleet.model.hardware.gpu_report import ReportedUnit, Unit
from fleet.model.lifecycle import OperationKind
from fleet.model.nodes.node import NodeState
from fleet.model.request import parse_placement_request
from fleet.placement.cluster_view import ClusterView
from fleet.placement.pipeline import decide
from fleet.services.access.authentication import node_token
from fleet.services.base.calls import NodeScope
from tests.support.api.certificates import certificate_until
from tests.support.databases.error_injection import Injector
from tests.support.hosts.pci_bus import GPU, add_device
from tests.support.hosts.sysfs_tree import SysfsTree
from tests.support.ledger import fleet_setup, gpu_setup
from tests.support.services.placement_setup import context, created

SPEC = DomainSpec(uuid="11111111-1111-4111-8111-111111111111", name="i", cpus=2, memory_mb=512, disk_gb=1)


class Clock:
    def __init__(self) -> None:
        self.now = 0.0

    def __call__(self) -> float:
        return self.now


class Driver(SimulatedHypervisor):
    """A driver that can be made to fail."""

    silent = False

    def domains(self) -> Sequence[Domain]:
        if self.silent:
            raise HypervisorError(Fault.UNREACHABLE, "the hypervisor went away")
        return super().domains()


class RealRig:
    def __init__(
        self, db: Database, folder: Path, gpus: Callable[[], GpuReading | None] | None = None, file: Path | None = None
    ) -> None:
        self.db = db
        self.clock = Clock()
        self.instances, self.blobs = folder / "instances", folder / "blobs"
        self.instances.mkdir()
        self.blobs.mkdir()
        self.driver = Driver(folder / "domains.json", occupies_disk=False)
        (folder / "token").write_text(node_token("n1", "secret", None))
        node = RealNode(
            "n1",
            ThisMachine(),
            self.driver,
            paths=Paths(instances=str(self.instances), blobs=str(self.blobs)),
            reservations=Reservations(ram_gb=Decimal("0.1"), cpu_threads=0, disk_gb=Decimal(0)),
            is_hypervisor=True,
            gpus=None if gpus is None else MachineGpus(gpus, file=file, sysfs=folder / "sys", monotonic=self.clock),
            certificates=[folder / "cert.pem"],
            token_file=folder / "token",
            monotonic=self.clock,
        )
        self.resources = Resources(NodeScope(db), node, monotonic=self.clock)

    def after(self, seconds: float) -> int:
        self.clock.now += seconds
        return self.resources.turn()

    @property
    def node(self) -> NodeView:
        found = node_registry.get(self.db, "n1")
        assert found is not None
        return found


@pytest.fixture
def rig(db: Database, tmp_path: Path) -> RealRig:
    node_registry.register(db, NodeIn(name="n1", declared={"backend": "simulated"}), by=FLEET)
    return RealRig(db, tmp_path)


def test_node_is_published_at_once_and_then_every_minute(rig: RealRig) -> None:
    assert rig.after(0) == 1
    assert rig.node.state is NodeState.ACTIVE
    published = [second for second in range(1, 181) if rig.after(1)]

    second = math.ceil(PUBLISH_SECONDS * phase("n1"))
    assert published == [second, second + PUBLISH_SECONDS, second + 2 * PUBLISH_SECONDS]


def test_silent_worker_and_its_return_are_published_at_the_next_poll(rig: RealRig) -> None:
    rig.after(0)
    rig.resources.measurer.read_worker_problem = lambda: "it hangs"
    rig.after(POLL_SECONDS)
    assert rig.node.failed["worker"] == "it hangs"

    rig.resources.measurer.read_worker_problem = lambda: None
    rig.after(POLL_SECONDS)
    assert "worker" not in rig.node.failed


def test_node_follows_the_pace_from_its_next_sample(rig: RealRig) -> None:
    rig.after(0)
    store(rig.db, "RECOVERY_PACE", "fast", by=FLEET)
    rig.after(PUBLISH_SECONDS)
    assert [second for second in range(1, 16) if rig.after(1)] == [5, 10, 15]
    fleet_setup.execute(rig.db, "UPDATE scheduler_node_capacity SET sample_at = sample_at - 60000000")
    assert mark_missing(rig.db, 120, is_fast=True) == ["n1"]

    store(rig.db, "RECOVERY_PACE", "normal", by=FLEET)
    assert [second for second in range(1, 66) if rig.after(1)] == [5, 65]


def test_changed_counts_apply_with_the_next_sample_and_an_invalid_file_keeps_them(rig: RealRig) -> None:
    read = Mock(side_effect=[{"licence": 4}, {"licence": 2, "gbit": 25}, ValueError("bad pair"), {}])
    rig.resources.measurer.read_counts = read
    seen = []

    for _ in range(4):
        assert rig.after(PUBLISH_SECONDS) == 1
        seen.append((supplies.counts_of(rig.node.supplies), "custom_resources" in rig.node.failed))

    changed = {"gbit": 25, "licence": 2}
    assert seen == [({"licence": 4}, False), (changed, False), (changed, True), ({}, False)]


def test_periodic_sample_takes_five_round_trips(maria: Database, tmp_path: Path, injector: Injector) -> None:
    node_registry.register(maria, NodeIn(name="n1", declared={"backend": "simulated"}), by=FLEET)
    rig = RealRig(maria, tmp_path)
    rig.driver.create(SPEC)
    known = [replace(domain, rss_kb=70_000) for domain in rig.driver.domains()]
    rig.driver.domains = lambda: known
    rig.after(0)

    injector.count(lambda: rig.after(PUBLISH_SECONDS))
    assert len([step for step in injector.steps if step != "next_result"]) == 5


@pytest.mark.matrix
@pytest.mark.parametrize("outage_ends_at", [70, 100, 115, 119])
def test_outage_that_ends_before_the_sample_is_stale_leaves_no_gap(rig: RealRig, outage_ends_at: int) -> None:
    rig.after(0)
    rig.after(PUBLISH_SECONDS)
    began_at = rig.clock.now
    ledger = rig.resources.control
    rig.resources.control = Mock(call=Mock(side_effect=DatabaseUnavailable("no answer")))
    while rig.clock.now < began_at + outage_ends_at:
        pause = rig.resources.step()
        rig.clock.now += pause
    assert rig.resources.control.call.call_count < 25

    rig.resources.control = ledger
    assert rig.clock.now < began_at + load(rig.db).node_metrics_max_age_seconds
    assert rig.after(0) == 1
    assert rig.after(PUBLISH_SECONDS * phase("n1") + 1) == 1  # nodes that return together part again


def test_node_is_published_under_its_new_id(rig: RealRig) -> None:
    rig.after(0)
    fleet_setup.execute(rig.db, "UPDATE nodes SET name = 'former' WHERE name = 'n1'")
    node_registry.register(rig.db, NodeIn(name="n1", declared={"backend": "simulated"}), by=FLEET)

    assert [rig.after(PUBLISH_SECONDS), rig.after(1)] == [0, 1]
    assert rig.node.state is NodeState.ACTIVE


def test_changed_domain_set_is_published_within_one_poll(rig: RealRig) -> None:
    rig.after(0)
    rig.driver.create(SPEC)

    assert sum(rig.after(1) for _ in range(int(POLL_SECONDS))) == 1
    assert rig.node.metrics["cpu_total_instance_vcpus"] == 2
    assert sum(rig.after(1) for _ in range(20)) == 0


def test_unreachable_hypervisor_is_reported_and_figures_omitted(rig: RealRig) -> None:
    rig.after(0)
    rig.driver.create(SPEC)
    rig.after(POLL_SECONDS)
    rig.driver.silent = True

    assert sum(rig.after(1) for _ in range(20)) == 1
    assert rig.after(PUBLISH_SECONDS) == 1
    assert "cpu_total_instance_vcpus" not in rig.node.metrics
    assert "went away" in rig.node.failed["domains"]
    assert dropped_at(rig.db, "cpu_max_per_instance") == {"unknown_cpu_max_per_instance": 1}

    rig.driver.silent = False
    assert sum(rig.after(1) for _ in range(int(POLL_SECONDS))) == 1
    assert rig.node.metrics["cpu_total_instance_vcpus"] == 2
    assert dropped_at(rig.db, "cpu_max_per_instance") == {}


def test_memory_of_running_guests_is_on_their_timelines(rig: RealRig, monkeypatch: pytest.MonkeyPatch) -> None:
    rig.after(0)
    made = created(context(rig.db), cpus=1, memory_mb=64, disk_gb=0)
    rig.driver.create(replace(SPEC, uuid=made.uuid))
    [domain] = rig.driver.domains()
    known = [replace(domain, rss_kb=70_000), replace(domain, uuid="foreign", owned=False, rss_kb=1)]
    monkeypatch.setattr(rig.driver, "domains", lambda: known)
    rig.after(PUBLISH_SECONDS)
    rig.after(PUBLISH_SECONDS)

    found = [event.payload for event in events.listing(rig.db, "instance", made.uuid) if event.message == "usage"]
    assert found == [{"rss kb": 70_000, "actual kb": 512 * 1024}]


def test_failed_write_probe_sets_error_and_three_good_probes_recover(rig: RealRig) -> None:
    rig.after(0)
    away = rig.blobs.rename(rig.blobs.with_name("away"))
    rig.after(PROBE_SECONDS)
    assert rig.node.state is NodeState.ERROR

    away.rename(rig.blobs)
    states = []
    for _ in range(3):
        rig.after(PROBE_SECONDS)
        states.append(rig.node.state)
    assert states == [NodeState.ERROR, NodeState.ERROR, NodeState.ACTIVE]
    changed = [event for event in events.listing(rig.db, "node", "n1") if event.message == "node state changed"]
    assert [event.payload["to"] for event in changed] == ["active", "error", "active"]


def test_unregistered_node_is_published_once_registered(db: Database, tmp_path: Path) -> None:
    rig = RealRig(db, tmp_path)
    assert rig.after(0) == 0
    node_registry.register(db, NodeIn(name="n1", declared={"backend": "simulated"}), by=FLEET)

    assert sum(rig.after(1) for _ in range(int(POLL_SECONDS) + 1)) == 1


def test_simulated_nodes_are_published_all_at_once_and_later_spread(db: Database, tmp_path: Path) -> None:
    described = nodes_from(
        [{"name": f"s{number}", "cpu_threads": 8, "memory_mb": 16384, "disk_gb": 500} for number in range(12)]
    )
    drivers = simulated_drivers(load_settings(None, {"FLEET_INSTANCES_PATH": str(tmp_path)}), described)
    for node in described[:10]:
        node_registry.register(db, NodeIn(name=node.name, declared={"backend": "simulated"}), by=FLEET)
    clock = Clock()
    measurer = SimulatedNodes(SimulatedFleet(described, lambda node: drivers(node.name)), drivers)
    resources = Resources(NodeScope(db), measurer, monotonic=clock)

    assert resources.turn() == 10
    busiest = 0
    for _ in range(130):
        clock.now += 1
        busiest = max(busiest, resources.turn())
    assert busiest <= 5
    drivers("s3").create(SPEC)
    clock.now += POLL_SECONDS
    assert resources.turn() >= 1
    found = node_registry.get(db, "s3")
    assert found is not None
    assert found.metrics["cpu_total_instance_vcpus"] == 2


def dropped_at(db: Database, stage: str) -> Mapping[str, int]:
    """Return the reasons for which a stage drops nodes for a small request."""
    [page] = view_rows.everything(db)
    seen = ClusterView.from_records(page.records, load(db), page.now_us)
    request = parse_placement_request({"cpus": 1, "memory_mb": 64, "disk_gb": 1, "reason": "create"})
    return decide(request, seen, 0, explain=True).counts.get(stage, {})


def a_queue(db: Database, node: str, waiting: int) -> None:
    node_id = node_names.ids(db)[node]
    for number in range(waiting):
        new = str(uuid.uuid4())
        namespace = f"ns{number % 3}"  # at most eight of each count
        fleet_setup.planned(db, new, OperationKind.CREATE, new, namespace, node_id)


def test_node_with_over_twenty_waiting_operations_is_shed(db: Database, tmp_path: Path) -> None:
    described = nodes_from([{"name": name, "cpu_threads": 8, "memory_mb": 16384, "disk_gb": 500} for name in "abc"])
    drivers = simulated_drivers(load_settings(None, {"FLEET_INSTANCES_PATH": str(tmp_path)}), described)
    for node in described:
        node_registry.register(db, NodeIn(name=node.name, declared={"backend": "simulated"}), by=FLEET)
    measurer = SimulatedNodes(SimulatedFleet(described, lambda node: drivers(node.name)), drivers)
    a_queue(db, "a", 21)
    a_queue(db, "b", 20)
    assert Resources(NodeScope(db), measurer).turn() == 3

    [page] = view_rows.everything(db)
    seen = ClusterView.from_records(page.records, load(db), page.now_us)
    request = parse_placement_request({"cpus": 1, "memory_mb": 64, "disk_gb": 1, "reason": "create"})
    decision = decide(request, seen, 0, explain=True)

    assert decision.counts["queue_state"] == {"queue_too_long": 1}
    [stage] = [stage for stage in decision.stages if stage.name == "queue_state"]
    assert stage.dropped["a"]["node_queue_waiting"] == 21
    assert sorted(seen.name(int(at)) for at in decision.ranked_indices) == ["b", "c"]


def test_failed_queue_count_is_omitted_and_reported(rig: RealRig, monkeypatch: pytest.MonkeyPatch) -> None:
    rig.after(0)
    assert rig.node.metrics["queue_waiting"] == 0

    def away(*_args: object) -> dict[int, int]:
        raise DatabaseUnavailable("the ledger went away")

    monkeypatch.setattr(operations, "waiting", away)
    assert rig.after(PUBLISH_SECONDS) == 1
    assert "queue_waiting" not in rig.node.metrics
    assert "went away" in rig.node.failed["queue"]


def test_sample_carries_age_of_its_measurement(rig: RealRig) -> None:
    machine_clock = ThisMachine().monotonic()
    rig.clock.now = machine_clock + 40
    rig.resources.publish(["n1"])

    assert rig.node.sample_age_seconds is not None
    assert 39 < float(rig.node.sample_age_seconds) < 60


class GpuDriver:
    """A driver whose cards are exchanged while the daemon runs."""

    def __init__(self, *uuids: str) -> None:
        self.tells: GpuReading | Exception = GpuReading(gpus=tuple(ReportedUnit(uuid=one) for one in uuids))

    def __call__(self) -> GpuReading:
        if isinstance(self.tells, Exception):
            raise self.tells
        return self.tells


def units_of(db: Database) -> list[tuple[str, str, bool]]:
    """Return the ledger's GPU units: uuid, profile, missing flag."""
    with db.read() as conn:
        known = gpus.of_node(conn, node_names.ids(db)["n1"]).units
    return [(one.reported.uuid, one.reported.profile, one.missing) for one in known]


def test_gpus_that_change_are_published_within_one_reading(db: Database, tmp_path: Path) -> None:
    node_registry.register(db, NodeIn(name="n1", declared={"backend": "simulated"}), by=FLEET)
    driver = GpuDriver("GPU-1", "GPU-2")
    rig = RealRig(db, tmp_path, driver)
    rig.after(0)
    assert units_of(db) == [("GPU-1", "", False), ("GPU-2", "", False)]

    card = ReportedUnit(uuid="GPU-1", mig_capable=True, mig_mode=True)
    part = ReportedUnit(uuid="MIG-1", unit=Unit.SLICE, profile="1g.5gb", parent_gpu_uuid="GPU-1")
    driver.tells = GpuReading(gpus=(card,), mig_instances=(part,))
    published = [second for second in range(1, 31) if rig.after(1)]

    assert len(published) == 1
    assert published[0] <= READ_SECONDS + POLL_SECONDS
    assert sorted(units_of(db)) == [("GPU-1", "", False), ("GPU-2", "", True), ("MIG-1", "1g.5gb", False)]


def test_gpu_driver_failure_keeps_known_gpus_and_is_reported(db: Database, tmp_path: Path) -> None:
    node_registry.register(db, NodeIn(name="n1", declared={"backend": "simulated"}), by=FLEET)
    driver = GpuDriver("GPU-1")
    rig = RealRig(db, tmp_path, driver)
    rig.after(0)
    rig.after(PUBLISH_SECONDS)
    driver.tells = TimeoutError("the driver gave no answer within 20 s")

    assert sum(rig.after(1) for _ in range(30)) == 0
    assert rig.after(PUBLISH_SECONDS) == 1
    assert rig.node.failed["gpus"] == "TimeoutError: the driver gave no answer within 20 s"
    assert units_of(db) == [("GPU-1", "", False)]
    driver.tells = GpuReading()
    rig.after(PUBLISH_SECONDS)
    assert units_of(db) == [("GPU-1", "", True)]


@pytest.mark.parametrize("was_missing", [False, True])
def test_gpus_of_a_running_guest_stay_when_the_daemon_starts_without_seeing_them(
    db: Database, tmp_path: Path, was_missing: bool
) -> None:
    """The guest has the first card, and the second with its IOMMU group. The others were taken out."""
    namespaces.ensure(db, fleet_setup.NAMESPACE)
    details = [{"pci_bus_id": f"0000:0{bus}:00.0", "iommu_group": group} for bus, group in enumerate("0011")]
    cards = [ReportedUnit(uuid=f"GPU-{number}", details=own) for number, own in enumerate(details)]
    node_id = gpu_setup.node(db, "n1", gpus=cards)
    fleet_setup.admitted(db, gpu_setup.ask(node_id, 2 if was_missing else 1))
    if was_missing:
        fleet_setup.publish(db, "n1", cpus=8, gpus=[])
    for bus in (0, 1):
        add_device(tmp_path, f"0000:0{bus}:00.0", GPU, "vfio-pci")

    assert RealRig(db, tmp_path, GpuDriver()).after(0) == 1

    assert gpu_setup.states(db, node_id) == {"GPU-0": False, "GPU-1": False, "GPU-2": True, "GPU-3": True}


def test_sample_has_the_expiry_of_the_present_token(rig: RealRig, tmp_path: Path) -> None:
    rig.after(0)
    assert "token_expiry" not in rig.node.metrics

    (tmp_path / "token").write_text(node_token("n1", "secret", 2_000_000_000 * 10**6) + "\n")
    rig.after(PUBLISH_SECONDS)
    assert rig.node.metrics["token_expiry"] == 2_000_000_000


def test_each_sample_reads_the_certificates_again(rig: RealRig, tmp_path: Path) -> None:
    rig.after(0)
    assert "certificate_expiry" not in rig.node.metrics

    (tmp_path / "cert.pem").write_bytes(certificate_until(2_000_000_000))
    rig.after(PUBLISH_SECONDS)
    assert rig.node.metrics["certificate_expiry"] == 2_000_000_000

    (tmp_path / "cert.pem").write_text("damaged")
    assert rig.after(PUBLISH_SECONDS) == 1
    assert "certificate_expiry" not in rig.node.metrics


def test_contradiction_is_logged_once_and_counted(db: Database, tmp_path: Path) -> None:
    node_registry.register(db, NodeIn(name="n1", declared={"backend": "simulated"}), by=FLEET)
    file = tmp_path / "gpus.yml"
    file.write_text("gpus: [{uuid: GPU-1}]")
    rig = RealRig(db, tmp_path, GpuDriver("GPU-1", "GPU-2"), file)
    with capture_logs() as logs:
        rig.after(0)
        rig.after(PUBLISH_SECONDS)

    assert [entry["reason"] for entry in logs if entry["event"] == "gpus.contradicted"] == [
        "card GPU-2 is present but not declared"
    ]
    assert rig.node.metrics["gpu_contradictions"] == 1
    assert units_of(db) == [("GPU-1", "", False)]


def test_cores_are_offered_within_a_poll_after_a_foreign_guest_is_pinned(rig: RealRig, tmp_path: Path) -> None:
    def dedicated_threads() -> int:
        return sum(supply.total for supply in rig.node.supplies if supply.name == "dedicated-cpus")

    tree = SysfsTree(tmp_path / "host")
    assert isinstance(rig.resources.measurer, RealNode)
    rig.resources.measurer.hardware = HardwareMeter(ThisHardware(root=tree.root), frozenset({1, 9}))
    guest = Domain(
        uuid=SPEC.uuid, name="legacy", state=DomainState.RUNNING, vcpus=1, memory_mb=1, disk_gb=0, owned=False
    )
    rig.driver.put(guest)
    rig.after(0)
    rig.after(PUBLISH_SECONDS)
    assert (rig.after(POLL_SECONDS), dedicated_threads()) == (0, 0)
    assert "foreign guest legacy" in rig.node.metrics["hardware_problems"][0]

    rig.driver.put(replace(guest, allowed_cpus="0,8"))

    assert (rig.after(POLL_SECONDS), dedicated_threads()) == (1, 2)

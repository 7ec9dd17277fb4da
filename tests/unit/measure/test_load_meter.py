"""Rates from counters, and their history."""

import os
import time
from dataclasses import replace
from unittest.mock import Mock

import pytest

from fleet.agent.node.questions import answer_question
from fleet.measure.host_counters import HostCounters, read_host_counters
from fleet.measure.load_history import DAY, LoadHistory
from fleet.measure.load_meter import LoadMeter
from fleet.measure.sample import NodeSample
from fleet.measure.simulated import SimulatedFleet
from fleet.measure.simulated_node import nodes_from
from fleet.model.domains.domain import Domain, DomainState
from fleet.model.nodes.load import GuestCounters, GuestLoad, NodeLoad, NodeUse

UUID = "00000000-0000-4000-8000-000000000001"
WEB = Domain(uuid=UUID, name="web", state=DomainState.RUNNING, vcpus=2, memory_mb=64, disk_gb=1, owned=True)
OTHER = replace(WEB, uuid="other")
MIDNIGHT = 20_000 * DAY


def counters(cpu_seconds=0, run=1, **read_bytes):
    return {UUID: GuestCounters(run, {"process": cpu_seconds * 10**9}, {}, read_bytes, {}, {}, {})}


def last_sample(readings, domain=WEB):
    meter = LoadMeter(
        Mock(side_effect=readings.values()), lambda: HostCounters({}, {}, 3), Mock(side_effect=list(readings))
    )
    for _ in readings:
        sample = NodeSample(0, {}, domains=[domain])
        meter.add_to(sample)
    return sample


@pytest.mark.parametrize(
    ("readings", "cpu_use"),
    [
        pytest.param({0: counters(), 60: counters(30)}, 0.5, id="a minute"),
        pytest.param({0: counters(), 60: counters(60), 115: counters(61), 120: counters(66)}, 0.1, id="seconds apart"),
        pytest.param({0: counters(), 5: counters(5)}, None, id="too short"),
        pytest.param({0: counters(), 600: counters(5)}, None, id="too long"),
        pytest.param({0: counters(1), 60: counters(30, run=2)}, None, id="new process"),
        pytest.param({0: counters(50), 60: counters(30)}, None, id="reset"),
        pytest.param({0: counters(), 60: TimeoutError()}, None, id="libvirt hangs"),
    ],
)
def test_rate_is_a_mean_over_about_a_minute_or_unknown(readings, cpu_use):
    sample = last_sample(readings)

    assert sample.guest_loads == {UUID: GuestLoad(cpu_use=cpu_use)}
    assert NodeLoad.of(sample.metrics) == NodeLoad(guests_cpu_use=cpu_use, oom_kills=3)


@pytest.mark.parametrize(
    ("used", "reached"),
    [
        ({"disk_operations": {"a": 5900}}, ["disk_iops"]),
        ({"read_bytes": {"a": 30 * 2**20}, "written_bytes": {"a": 30 * 2**20}}, ["disk_rate_mb"]),
        ({"sent_bytes": {"a": 55 * 2**20}}, ["network_rate_mb"]),
        ({"sent_bytes": {"a": 30 * 2**20, "b": 30 * 2**20}, "received_bytes": {"a": 30 * 2**20}}, []),
    ],
)
def test_disks_reach_a_limit_together_and_each_interface_alone(used, reached):
    limited = replace(WEB, request={"disk_iops": 100, "disk_rate_mb": 1, "network_rate_mb": 1})
    idle = GuestCounters(1, *[{"a": 0, "b": 0}] * 7)

    sample = last_sample({0: {UUID: idle}, 60: {UUID: idle._replace(**used)}}, limited)

    assert sample.guest_loads[UUID].limits_reached == reached


def test_plugged_disks_do_not_distort_the_rate():
    sample = last_sample({0: counters(vda=0, vdb=9000, vdc=9000), 60: counters(vda=600, vdc=1, vdd=5000)})

    assert sample.guest_loads[UUID].disk_read_bytes_per_second == 10


def test_host_load_leaves_out_dedicated_cpus_and_absent_files(tmp_path):
    (tmp_path / "proc/pressure").mkdir(parents=True)
    meter = LoadMeter(dict, lambda: read_host_counters(tmp_path), Mock(side_effect=[0, 60]))
    sample = NodeSample(0, {})
    for at in (0, 60):
        (tmp_path / "proc/stat").write_text(f"cpu0 {at} 0 0 {3 * at} 0 0 0 0\ncpu1 {at} 0 0 0 0 0 0 0\n")
        (tmp_path / "proc/vmstat").write_text(f"pswpin {at}\n")
        (tmp_path / "proc/pressure/io").write_text(f"some avg10=0.00 total={at * 100_000}\nfull avg10=0.00 total=0\n")
        meter.add_to(sample, withdrawn={1})

    page = os.sysconf("SC_PAGE_SIZE")
    assert NodeLoad.of(sample.metrics) == NodeLoad(1, 0.25, 0, 0, pressure_io=0.1, swap_in_bytes_per_second=page)


def test_history_is_bounded_without_gaps_and_outlasts_its_guest_by_a_day(tmp_path):
    clock = Mock()
    history = LoadHistory(str(tmp_path), "n1", clock)
    for number in range(1500):
        clock.return_value = MIDNIGHT + 62 * number
        history.record(NodeSample(0, {}, domains=[WEB], guest_loads={UUID: GuestLoad(number % 2, None, 64)}))
    restarted = LoadHistory(str(tmp_path), "n1", clock)
    restarted.record(NodeSample(0, {}, failed={"domains": "libvirt is down"}))

    found = restarted.of_guest(UUID)
    starts = [point[0] for point in found["minutes"]]
    assert starts == list(range(starts[0], starts[0] + 3600, 60))
    assert len(found["ten_minutes"]) == 144
    assert found["ten_minutes"][5][1:4] == [pytest.approx(0.5, abs=0.11), None, 64]
    assert next(tmp_path.rglob(UUID)).stat().st_size == 1440 * 64

    file = next(tmp_path.rglob(UUID))
    os.utime(file, (clock(), clock()))
    restarted.record(NodeSample(0, {}))
    assert restarted.of_guest(UUID) == found
    clock.return_value += DAY + 1
    restarted.record(NodeSample(0, {}))
    assert not file.exists()


def test_worker_answers_with_the_history_of_its_node(tmp_path):
    clock = Mock()
    history = LoadHistory(str(tmp_path), "n1", clock)
    metrics = {"cpu_busy": 1.25, "pressure_io": 0.125, "memory_max": 4096, "memory_available": 1024}
    now = time.time()
    for age_seconds in (120, 60):
        clock.return_value = now - age_seconds
        history.record(NodeSample(0, metrics))

    answer = answer_question(Mock(), "n1", {"node_load": True, "node": "n1"}, blobs_path=str(tmp_path))

    (point,) = answer["minutes"]
    assert NodeUse(*point[1:]) == NodeUse(cpu_busy=1.25, pressure_io=0.125, memory_mb=4096, memory_used_mb=3072)


def test_worker_answers_for_a_guest_without_history(tmp_path):
    answer = answer_question(Mock(), "n1", {"load": UUID, "node": "n1"}, blobs_path=str(tmp_path))

    assert answer == {"minutes": [], "ten_minutes": []}


def test_busy_simulated_guests_wait_for_each_other():
    guests = [replace(WEB, name="busy-1"), replace(OTHER, name="busy-2")]
    nodes = nodes_from([{"name": "n", "cpu_threads": 3, "memory_mb": 4096, "disk_gb": 100}])

    sample = SimulatedFleet(nodes, lambda _: Mock(domains=lambda: guests)).sample("n")

    assert sample.guest_loads[UUID] == GuestLoad(1.5, 0.5, 64)
    assert NodeLoad.of(sample.metrics) == NodeLoad(3, 3, 3, 1)

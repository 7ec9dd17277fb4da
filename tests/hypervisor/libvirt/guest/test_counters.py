"""The counters of a guest on real QEMU, compared with the kernel's."""

import os
import signal
from contextlib import suppress
from pathlib import Path

import psutil
import pytest

from fleet.model.domains.driver_errors import HypervisorError
from tests.hypervisor import host_pair
from tests.hypervisor.single_guest import EMPTY, UUID
from tests.servers import wait_until

pytestmark = pytest.mark.system

nodes = host_pair.nodes


def test_counters_agree_with_the_kernel_and_survive_a_hanging_qemu(nodes):
    driver = nodes[0].driver
    driver.create(EMPTY)
    pid = nodes[0].host.pids()["qemu-system-x86"]
    wait_until(lambda: any(driver.counters()[UUID].read_bytes.values()), seconds=60, what="the BIOS reads the disk")

    os.kill(pid, signal.SIGSTOP)
    try:
        with suppress(HypervisorError):  # only the first call waits for its monitor
            driver.counters()
        counters = driver.counters()[UUID]
        times = psutil.Process(pid).cpu_times()
        waits = [int(file.read_text().split()[1]) for file in Path(f"/proc/{pid}/task").glob("*/schedstat")]
    finally:
        os.kill(pid, signal.SIGCONT)

    assert counters.cpu_ns["process"] / 1e9 == pytest.approx(times.user + times.system, abs=0.05)
    assert pytest.approx(counters.wait_ns["vcpu.0"], abs=20e6) in waits
    assert counters.read_bytes == {}
    assert counters.received_bytes == {}  # user networking has no counters

"""A real QEMU that takes long to start: it waits for a client on one of its sockets."""

import socket

import pytest

from fleet.hypervisor.libvirt import creation, launch
from fleet.hypervisor.libvirt.xml.domain import domain_xml
from fleet.model.domains.domain import DomainState
from fleet.model.domains.driver_errors import Fault, HypervisorError
from fleet.model.power import power_limits
from fleet.time_limit import in_thread
from tests.hypervisor.libvirt_driver import load_binding, open_driver, remove_domains
from tests.hypervisor.single_guest import BOOT_SECONDS_MAX, EMPTY, state
from tests.servers import wait_until

pytestmark = pytest.mark.system

GATE = """<commandline xmlns='http://libvirt.org/schemas/domain/qemu/1.0'>
<arg value='-chardev'/><arg value='socket,id=gate,path={},server=on,wait=on'/></commandline></domain>"""


@pytest.fixture
def gate(hosts_folder, monkeypatch):
    path = hosts_folder / "gate"
    monkeypatch.setattr(
        creation, "domain_xml", lambda *parts: domain_xml(*parts).replace("</domain>", GATE.format(path))
    )
    monkeypatch.setattr(launch, "POLL_SECONDS", 0.05)
    return path


@pytest.fixture
def driver(libvirt_host, host_packages, tmp_path):
    libvirt = load_binding(host_packages)
    yield open_driver(libvirt_host.uri, tmp_path)
    remove_domains(libvirt.open(libvirt_host.uri))


def test_next_worker_waits_until_the_guest_runs(driver, gate, tmp_path):
    first = in_thread("create", lambda: driver.create(EMPTY))
    wait_until(gate.exists, seconds=BOOT_SECONDS_MAX, what="QEMU")
    assert driver.domains()[0].is_unfinished

    with socket.socket(socket.AF_UNIX) as client:
        open_driver(driver.uri, tmp_path).create(EMPTY, lambda _report: client.connect_ex(str(gate)))

    assert state(driver) == (DomainState.RUNNING, None)
    first.result(BOOT_SECONDS_MAX)


@pytest.mark.parametrize("fault", [Fault.CANCELLED, Fault.TIMED_OUT])
def test_start_that_is_given_up_leaves_nothing(driver, gate, monkeypatch, fault):
    has_begun = []

    def progress(_report):
        if not has_begun:
            wait_until(gate.exists, seconds=BOOT_SECONDS_MAX, what="QEMU")
            has_begun.append(True)
        if fault is Fault.CANCELLED:
            raise HypervisorError(fault, "cancelled")

    if fault is Fault.TIMED_OUT:
        monkeypatch.setattr(power_limits, "START", power_limits.PowerLimit(0, 0))

    with pytest.raises(HypervisorError) as caught:
        driver.create(EMPTY, progress)

    assert (caught.value.fault, caught.value.transient) == (fault, False)
    assert driver.domains() == []
    assert list(driver.folder.iterdir()) == []

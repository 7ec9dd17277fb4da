"""The sizes of network disks, on stand-ins for libvirt and the pool."""

from threading import Event
from unittest.mock import Mock

from fleet.hypervisor.libvirt.disks.sizes import DiskSizes
from fleet.hypervisor.libvirt.xml.disks import DefinedDisk
from fleet.model.base.units import GIB
from fleet.model.disks import ROOT, Disk
from fleet.storage.volume import Volume


def sizes_of(uuids, size_bytes):
    definitions = []
    for uuid in uuids:
        domain = Mock(uuid=uuid, adopted=False, pools=["vms"], disks=[Disk(name=ROOT, size_gb=1, pool="vms")])
        disk = DefinedDisk(pool="vms", volume=Volume(location=uuid, format="raw", network_source="<source/>"))
        definitions.append(Mock(domain=domain, disks=[disk], has_network_disk=True))
    domains = [Mock(UUIDString=Mock(return_value=uuid)) for uuid in uuids]
    connection = Mock(spec=["listAllDomains"], listAllDomains=lambda: domains)  # it has no statistics
    link = Mock(call=lambda action: action(connection), definitions=lambda _: definitions)
    return DiskSizes(link, Mock(pools=Mock(names=["vms"]), volumes=lambda *_: Mock(size_bytes=size_bytes)))


def test_limited_reads_take_the_disks_in_turn():
    size_bytes = Mock(return_value=2 * GIB)
    sizes = sizes_of("abc", size_bytes)

    assert [sizes.read(calls_max=1) for _ in range(4)] == [{uuid: {ROOT: 2}} for uuid in "abca"]
    assert size_bytes.call_count == 4
    assert sizes.read() == {uuid: {ROOT: 2} for uuid in "abc"}


def test_disk_of_a_failing_or_silent_pool_is_unknown():
    release = Event()

    assert sizes_of("a", Mock(side_effect=PermissionError)).read() == {}
    assert sizes_of("a", lambda _volume: release.wait()).read(seconds=0) == {}
    release.set()


def test_read_of_named_guests_keeps_the_turns_of_the_others():
    sizes = sizes_of("abc", Mock(return_value=GIB))

    assert list(sizes.read(calls_max=1)) == ["a"]
    assert list(sizes.read(only=())) == []
    assert list(sizes.read(only={"c"})) == ["c"]
    assert list(sizes.read(calls_max=1)) == ["b"]


def test_audit_asks_the_qemu_of_an_adopted_guest_unless_a_pool_hangs():
    known = Mock(
        domain=Mock(uuid="a", adopted=True, pools=[]), disks=[DefinedDisk(volume=Mock())], has_network_disk=True
    )
    domain = Mock(UUIDString=lambda: "a")
    stats = {"block.count": 1, "block.0.name": "vda", "block.0.capacity": GIB}
    connection = Mock(listAllDomains=lambda: [domain], domainListGetStats=lambda *_: [(domain, stats)])
    link = Mock(call=lambda action: action(connection), definitions=lambda _: [known])
    stalled = []
    sizes = DiskSizes(link, Mock(pools=Mock(names=[], stalled=lambda: stalled)))

    assert sizes.read(seconds=3) == {"a": {ROOT: 1}}
    assert sizes.read(calls_max=1) == {}
    stalled.append("vms")
    assert sizes.read(seconds=3) == {}

"""The PCI devices of a host, on stand-in trees."""

from fleet.sysfs.pci import read_bus
from tests.support.hosts.sysfs_tree import SysfsTree

CARD = "0000:18:00.0"


def test_virtual_functions_keep_the_order_of_their_card(tmp_path):
    functions = SysfsTree(tmp_path).card(CARD, 12, cell=1)
    bus = read_bus(tmp_path)
    assert list(bus[CARD].virtual_functions) == functions
    assert {(bus[address].card, bus[address].cell) for address in functions} == {(CARD, 1)}

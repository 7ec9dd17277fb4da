"""The cells of a host, on stand-in trees."""

from fleet.sysfs.pci import read_bus
from fleet.sysfs.topology import Cell, CellPages, read_cells, read_pages
from tests.support.hosts.sysfs_tree import SysfsTree

DISK = "0000:3b:00.0"


def test_cells_have_gaps_and_only_online_threads(tmp_path):
    tree = SysfsTree(tmp_path, {0: [(0, 1)], 2: [(8, 9), (12, 13)], 10: []}, cell_memory_mb=64)
    tree.write("sys/devices/system/cpu/online", "0-1,8-9,12")
    assert read_cells(tmp_path) == (Cell(0, 64, ((0, 1),)), Cell(2, 64, ((8, 9), (12,))), Cell(10, 64, ()))


def test_kernel_without_numa_has_one_cell(tmp_path):
    tree = SysfsTree(tmp_path, {0: [(0,), (1,)]}, cell_memory_mb=64, numa=False)
    tree.pages(0, 2, 10, used=12, surplus=2)
    tree.device(DISK)
    assert read_cells(tmp_path) == (Cell(0, 64, ((0,), (1,))),)
    assert read_pages(tmp_path)[0] == CellPages(cell=0, size_kb=2048, total=10, used=12)
    assert read_bus(tmp_path)[DISK].cell is None


def test_each_cpu_is_in_one_cell_whatever_the_firmware_lists(tmp_path):
    tree = SysfsTree(tmp_path, {1: [(0,), (1,)], 2: [(2,)]}, cell_memory_mb=64)
    tree.write("sys/devices/system/node/node1/cpulist", "1\n\0")
    tree.write("sys/devices/system/node/node2/cpulist", "1-2")
    assert read_cells(tmp_path) == (Cell(0, 0, ((0,),)), Cell(1, 64, ((1,),)), Cell(2, 64, ((2,),)))

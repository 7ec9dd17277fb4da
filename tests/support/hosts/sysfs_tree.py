"""A stand-in for a host's /sys and /proc, with the kernel's layout and links."""

import os
from collections.abc import Mapping, Sequence
from itertools import count
from pathlib import Path

from fleet.model.hardware.cpu_list import cpu_list_text

TWO_CELLS = {0: [(0, 8), (1, 9), (2, 10), (3, 11)], 1: [(4, 12), (5, 13), (6, 14), (7, 15)]}
NVME = "0x010802"
ETHERNET = "0x020000"
BUS = "sys/devices/pci0000:00"


class SysfsTree:
    def __init__(
        self,
        root: Path,
        cells: Mapping[int, Sequence[Sequence[int]]] = TWO_CELLS,
        *,
        cell_memory_mb: int = 16384,
        numa: bool = True,
    ) -> None:
        self.root = root
        self._numa = numa
        self._numbers = count(100)
        online = [cpu for cores in cells.values() for core in cores for cpu in core]
        self.write("sys/devices/system/cpu/online", cpu_list_text(online))
        self.write("proc/meminfo", f"MemTotal:       {len(cells) * cell_memory_mb * 1024} kB")
        self.write("proc/swaps", "Filename\tType\tSize\tUsed\tPriority")
        self.cpu_ticks(dict.fromkeys(online, (0, 0)))
        for cell, cores in cells.items():
            for core in cores:
                for cpu in core:
                    self.write(f"sys/devices/system/cpu/cpu{cpu}/topology/thread_siblings_list", cpu_list_text(core))
            if numa:
                folder = f"sys/devices/system/node/node{cell}"
                self.write(f"{folder}/cpulist", cpu_list_text(cpu for core in cores for cpu in core))
                self.write(f"{folder}/meminfo", f"Node {cell} MemTotal:       {cell_memory_mb * 1024} kB")
            for size_mb in (2, 1024):
                self.pages(cell, size_mb, 0)

    def write(self, path: str, content: object, mode: str = "w") -> None:
        file = self.root / path
        file.parent.mkdir(parents=True, exist_ok=True)
        with file.open(mode) as opened:
            opened.write(f"{content}\n")

    def link(self, path: str, target: str) -> None:
        link = self.root / path
        link.parent.mkdir(parents=True, exist_ok=True)
        (self.root / target).mkdir(parents=True, exist_ok=True)
        link.unlink(missing_ok=True)
        # The kernel's links are relative, and always end with the target's name.
        link.symlink_to(Path(os.path.relpath((self.root / target).parent, link.parent), Path(target).name))

    def cpu_ticks(self, busy_and_idle: Mapping[int, tuple[int, int]]) -> None:
        lines = [f"cpu{cpu} {busy} 0 0 {idle} 0 0 0 0 {busy} 0" for cpu, (busy, idle) in busy_and_idle.items()]
        self.write("proc/stat", "\n".join(["cpu  0 0 0 0 0 0 0 0 0 0", *lines, "ctxt 1"]))

    def pages(self, cell: int, size_mb: int, total: int, *, used: int = 0, surplus: int = 0, promised: int = 0) -> None:
        pool = f"hugepages/hugepages-{size_mb * 1024}kB"
        for name, pages in {"nr": total + surplus, "free": total + surplus - used, "surplus": surplus}.items():
            file = f"{pool}/{name}_hugepages"
            of_host = pages
            if self._numa:
                self.write(f"sys/devices/system/node/node{cell}/{file}", pages)
                of_host = sum(int(path.read_text()) for path in self.root.glob(f"sys/devices/system/node/*/{file}"))
            self.write(f"sys/kernel/mm/{file}", of_host)
        self.write(f"sys/kernel/mm/{pool}/resv_hugepages", promised)

    def device(
        self,
        address: str,
        kind: str = "144d:a808",
        *,
        class_code: str = NVME,
        cell: int = -1,
        driver: str = "",
        group: int | None = None,
        iommu: bool = True,
        behind: str = "",
    ) -> None:
        """Without `group`, it gets an IOMMU group of its own. `behind` is the address of its root port."""
        folder = str(Path(BUS, behind, address))
        vendor, device = kind.split(":")
        self.link(f"sys/bus/pci/devices/{address}", folder)
        self.write(f"{folder}/vendor", f"0x{vendor}")
        self.write(f"{folder}/device", f"0x{device}")
        self.write(f"{folder}/class", class_code)
        if self._numa:
            self.write(f"{folder}/numa_node", cell)
        if driver:
            self.link(f"{folder}/driver", f"sys/bus/pci/drivers/{driver}")
        if iommu:
            group_folder = f"sys/kernel/iommu_groups/{next(self._numbers) if group is None else group}"
            self.link(f"{folder}/iommu_group", group_folder)
            self.link(f"{group_folder}/devices/{address}", folder)

    def card(self, address: str, functions: int, *, most: int = 64, cell: int = -1) -> list[str]:
        """Add a network card, and return the addresses of its virtual functions."""
        self.device(address, "8086:1572", class_code=ETHERNET, cell=cell, driver="i40e")
        self.write(f"{BUS}/{address}/sriov_totalvfs", most)
        self.write(f"{BUS}/{address}/sriov_numvfs", functions)
        addresses = [f"{address[:7]}:{2 + index // 8:02x}.{index % 8}" for index in range(functions)]
        for index, function in enumerate(addresses):
            self.device(function, "8086:154c", class_code=ETHERNET, cell=cell, driver="iavf")
            self.link(f"{BUS}/{address}/virtfn{index}", f"{BUS}/{function}")
            self.link(f"{BUS}/{function}/physfn", f"{BUS}/{address}")
        return addresses

    def unplug(self, address: str) -> None:
        (self.root / BUS / address / "iommu_group/devices" / address).unlink(missing_ok=True)
        (self.root / "sys/bus/pci/devices" / address).unlink()

    def nvme_disk(self, address: str, index: int = 0, *, multipath: bool = False) -> str:
        """Add nvme{index}n1 with the partition p1, and return the partition's device number."""
        name = f"nvme{index}n1"
        parent = f"{BUS}/{address}/nvme/nvme{index}"
        if multipath:
            self.link(f"sys/class/block/nvme{index}c{index}n1", f"{parent}/nvme{index}c{index}n1")
            parent = f"sys/devices/virtual/nvme-subsystem/nvme-subsys{index}"
        for folder in (f"{parent}/{name}", f"{parent}/{name}/{name}p1"):
            number = f"259:{next(self._numbers)}"
            self.link(f"sys/class/block/{Path(folder).name}", folder)
            self.write(f"{folder}/dev", number)
            (self.root / folder / "holders").mkdir()
        return number

    def mount(self, device_number: str, point: str = "/") -> None:
        self.write("proc/self/mountinfo", f"26 1 {device_number} / {point} rw shared:1 - ext4 /dev/root rw", "a")

    def interface(self, address: str, name: str, *, up: bool = False, upper: str = "", ipv6: str = "") -> None:
        """`ipv6` is the first group of an address, such as `fe80`."""
        folder = f"{BUS}/{address}/net/{name}"
        self.link(f"sys/class/net/{name}", folder)
        self.link(f"{folder}/device", f"{BUS}/{address}")
        self.write(f"{folder}/flags", "0x1003" if up else "0x1002")
        if upper:
            self.link(f"{folder}/upper_{upper}", f"sys/devices/virtual/net/{upper}")
        if ipv6:
            scope = "20" if ipv6 == "fe80" else "00"
            self.write("proc/net/if_inet6", f"{ipv6}{1:028x} 02 40 {scope} 80 {name:>8}", "a")

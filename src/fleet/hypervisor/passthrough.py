"""Whether a GPU can be passed to a guest, and which PCI functions go with it.

libvirt unbinds each function from its host driver. NVIDIA's driver makes that wait for as long as the card is in use,
and libvirtd would hang with it. The kernel then lets QEMU in only if no host driver is left in the card's IOMMU group.
"""

from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from fleet.hypervisor.contract import DomainSpec
from fleet.model.gpu_report import CardHolder, pci_address

PCI_DEVICES: Final = Path("/sys/bus/pci/devices")
HARMLESS_DRIVERS: Final = frozenset({"", "vfio-pci", "pci-stub", "pcieport"})
# The beginnings of PCI class codes.
DISPLAY: Final = "0x03"
AUDIO: Final = "0x0403"
BRIDGE: Final = "0x0604"
REMEDIES: Final[Mapping[str, str]] = {
    CardHolder.PERSISTENCE: "run `systemctl disable --now nvidia-persistenced` and `nvidia-smi --persistence-mode 0`",
    CardHolder.PROCESS: "end the process, which `nvidia-smi` lists",
}


class Obstacle(NamedTuple):
    reason: str  # a code
    problem: str
    remedy: str

    def __str__(self) -> str:
        return f"{self.problem}; {self.remedy}"


def functions_of(card: str) -> list[str]:
    """Return the card's address, then those of its other functions, such as audio and USB."""
    card = pci_address(card)
    group = _group_of(card)
    functions = [card]
    for device in sorted(PCI_DEVICES.glob(f"{card.rpartition('.')[0]}.?")):
        kind = _class_of(device.name)
        # Another display function is another GPU. In a processor, unrelated devices share the slot but not the group.
        is_part = device.name in group or kind.startswith(AUDIO)
        if device.name != card and is_part and not kind.startswith((DISPLAY, BRIDGE)):
            functions.append(device.name)
    return functions


def is_present(card: str) -> bool:
    return (PCI_DEVICES / pci_address(card)).exists()


def first_obstacle(spec: DomainSpec) -> Obstacle | None:
    """A card that is not on the bus has none; libvirt refuses it at once."""
    cards = spec.gpu_addresses
    passed = {function for card in cards.values() for function in functions_of(card)}
    for uuid, card in cards.items():
        if is_present(card) and (obstacle := obstacle_of(card, passed, spec.gpu_holders.get(uuid, ""))):
            return obstacle
    return None


def obstacle_of(card: str, passed: set[str], holder: str) -> Obstacle | None:
    """`passed` are all functions that the guest gets. `holder` is what NVML has last seen on the card, if anything."""
    card = pci_address(card)
    group = _group_of(card)
    if not group:
        remedy = "turn on VT-d or AMD-Vi in the host's firmware, and boot Intel hosts with intel_iommu=on"
        return Obstacle("gpu_without_iommu", f"GPU {card} is in no IOMMU group", remedy)
    drivers = {device: _driver_of(device) for device in group if device not in passed}
    in_use = [f"{device} ({driver})" for device, driver in drivers.items() if driver not in HARMLESS_DRIVERS]
    if in_use:
        problem = f"GPU {card} shares its IOMMU group with devices of the host: {', '.join(in_use)}"
        return Obstacle("gpu_group_shared", problem, "bind them to vfio-pci, or put the card into another slot")
    if holder and _driver_of(card) not in HARMLESS_DRIVERS:
        remedy = REMEDIES.get(holder, REMEDIES[CardHolder.PROCESS])
        return Obstacle("gpu_in_use", f"GPU {card} is held by {holder}", f"{remedy}, or bind the card to vfio-pci")
    return None


def _group_of(device: str) -> list[str]:
    return sorted(member.name for member in (PCI_DEVICES / device).glob("iommu_group/devices/*"))


def _driver_of(device: str) -> str:
    with suppress(OSError):
        return (PCI_DEVICES / device / "driver").readlink().name
    return ""


def _class_of(device: str) -> str:
    with suppress(OSError):
        return (PCI_DEVICES / device / "class").read_text()
    return ""

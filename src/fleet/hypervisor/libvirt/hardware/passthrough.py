"""Whether a GPU can be passed to a guest, and which PCI functions go with it.

libvirt unbinds each function from its host driver. NVIDIA's driver makes that wait for as long as the card is in use,
and libvirtd would hang with it. The kernel then lets QEMU in only if no host driver is left in the card's IOMMU group.
"""

from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from fleet import sysfs
from fleet.hypervisor.libvirt.xml.hardware import Gpus
from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.hardware.gpu_report import CardHolder, pci_address
from fleet.model.hardware.hardware import PciDevice
from fleet.sysfs.files import entries_of
from fleet.sysfs.pci import DEVICES, HARMLESS_DRIVERS, PciFunction, read_function

FUNCTIONS_PER_SLOT: Final = 8
IOMMU_REMEDY: Final = "turn on VT-d or AMD-Vi in the host's firmware, and boot Intel hosts with intel_iommu=on"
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
    slot = card.rpartition(".")[0]
    for address, function in _read(f"{slot}.{number}" for number in range(FUNCTIONS_PER_SLOT)).items():
        # Another display function is another GPU. In a processor, unrelated devices share the slot but not the group.
        is_part = address in group or function.class_code.startswith(AUDIO)
        if address != card and is_part and not function.class_code.startswith((DISPLAY, BRIDGE)):
            functions.append(address)
    return functions


def gpus_of(spec: DomainSpec) -> Gpus:
    addresses = dict.fromkeys(address for card in spec.gpu_addresses.values() for address in functions_of(card))
    kinds = {address: function.kind for address, function in _read(addresses).items()}
    return Gpus(spec.gpu_uuids, tuple(PciDevice(address, kinds.get(address, "")) for address in addresses))


def is_present(card: str) -> bool:
    return read_function(sysfs.ROOT, pci_address(card)) is not None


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
    if card not in group:
        return Obstacle("gpu_without_iommu", f"GPU {card} is in no IOMMU group", IOMMU_REMEDY)
    if in_use := host_devices_beside(card, passed):
        problem = f"GPU {card} shares its IOMMU group with devices of the host: {', '.join(in_use)}"
        return Obstacle("gpu_group_shared", problem, "bind them to vfio-pci, or put the card into another slot")
    if holder and group[card].driver not in HARMLESS_DRIVERS:
        remedy = REMEDIES.get(holder, REMEDIES[CardHolder.PROCESS])
        return Obstacle("gpu_in_use", f"GPU {card} is held by {holder}", f"{remedy}, or bind the card to vfio-pci")
    return None


def host_devices_beside(address: str, passed: set[str]) -> list[str]:
    """Name the members of a device's IOMMU group that keep it from a guest, each with its driver."""
    others = [member for member in _group_of(address).values() if member.address not in passed]
    return [f"{member.address} ({member.driver})" for member in others if member.driver not in HARMLESS_DRIVERS]


def _group_of(address: str) -> dict[str, PciFunction]:
    return _read(member.name for member in entries_of(sysfs.ROOT / DEVICES / address / "iommu_group/devices"))


def _read(addresses: Iterable[str]) -> dict[str, PciFunction]:
    functions = (read_function(sysfs.ROOT, address) for address in addresses)
    return {function.address: function for function in functions if function is not None}

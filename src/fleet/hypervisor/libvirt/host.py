"""The capabilities of a libvirt host."""

import re
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final
from xml.etree import ElementTree as ET

from fleet.model.domains.driver_errors import refused
from fleet.model.networks.network import NetworkKind, NodeNetwork
from fleet.storage.pool import QemuUser
from fleet.sysfs.bridges import is_bridge, missing_uplink

# Free page reporting needs these versions.
LIBVIRT_MIN: Final = 6_009_000
QEMU_MIN: Final = 5_001_000
LIBVIRT_MIN_FOR_SNAPSHOTS: Final = 7_002_000  # the first with backup jobs
# The flags that fleet uses and LIBVIRT_MIN lacks, each with the first libvirt that has it.
NEWER_FLAGS: Final = {
    "VIR_DOMAIN_BLOCK_COPY_SYNCHRONOUS_WRITES": 8_000_000,
    "VIR_MIGRATE_NON_SHARED_SYNCHRONOUS_WRITES": 8_000_000,
    "VIR_DOMAIN_UNDEFINE_KEEP_TPM": 8_009_000,
}
PCI_PANIC_DEVICE_SINCE: Final = 9_001_000
# Debian 12's QEMU aborts when an NBD client leaves a disk that is on an I/O thread, as after each snapshot (ADR 52).
IO_THREAD_SINCE_QEMU: Final = 9_001_000
TEST: Final = "test"  # the domain type of libvirt's test driver
AARCH64: Final = "aarch64"
AIO_FOLDER: Final = Path("/proc/sys/fs")
_MAX_VCPUS: Final = {"x86_64": 255}  # more need a special interrupt controller, whatever libvirt reports
_MACHINES: Final = {"x86_64": "q35", AARCH64: "virt"}


@dataclass(frozen=True, slots=True, kw_only=True)
class Host:
    version: str
    domain_type: str  # kvm, qemu or test
    arch: str
    machine: str = ""  # its newest machine type; empty: the hypervisor has none
    machines: tuple[str, ...] = ()
    cpu_models: tuple[str, ...] = ()
    panic_model: str = ""  # of its panic device; empty: it has none
    max_vcpus: int
    libvirt_version: int = 0
    has_safe_io_thread: bool = False
    has_vnc: bool = False
    has_swtpm: bool = False
    has_virtio_video: bool = False
    has_sata: bool = False
    has_generation_id: bool = False
    emulator: str = ""  # the path of QEMU
    qemu_user: QemuUser | None = None  # None: QEMU runs as libvirtd's own, unprivileged user


def read_host(connection: Any, guest_arch: str = "") -> Host:
    """Refuse a libvirt or QEMU that is too old. The first call after libvirtd starts takes seconds.

    Guests have the host's architecture, unless `guest_arch` names one to emulate.
    """
    libvirt_version = connection.getLibVersion()
    hypervisor_version = connection.getVersion()
    version = f"libvirt {_text(libvirt_version)}"
    if libvirt_version < LIBVIRT_MIN:
        raise refused(f"{version} is too old: fleet needs {_text(LIBVIRT_MIN)} or newer")
    capabilities = ET.fromstring(connection.getCapabilities())  # noqa: S314 - libvirt wrote it
    arch = guest_arch or capabilities.findtext("host/cpu/arch", "")
    if connection.getType() != "QEMU":
        return Host(version=version, domain_type=TEST, arch=arch, max_vcpus=connection.getMaxVcpus(None))
    version += f", QEMU {_text(hypervisor_version)}"
    if hypervisor_version < QEMU_MIN:
        raise refused(f"{version}: fleet needs QEMU {_text(QEMU_MIN)} or newer")
    guest = capabilities.find(f"guest/arch[@name='{arch}']")
    if guest is None:
        raise refused(f"{version}: there is no emulator for {arch}; install qemu-system")
    has_kvm = guest.find("domain[@type='kvm']") is not None
    if has_kvm and arch == "x86_64":
        # A container may show /dev/kvm although the processor cannot virtualize; guests then hang.
        has_kvm = bool(re.search(r"^flags\s*:.* (vmx|svm)\b", Path("/proc/cpuinfo").read_text(), re.MULTILINE))
    domain_type = "kvm" if has_kvm else "qemu"
    offer = ET.fromstring(connection.getDomainCapabilities(None, arch, _MACHINES.get(arch), domain_type))  # noqa: S314
    limit = offer.find("vcpu")
    stated = 1 if limit is None else int(limit.get("max", 1))
    named = offer.iterfind("cpu/mode[@name='custom']/model[@usable='yes']")
    modes = offer.iterfind("cpu/mode[@supported='yes']")
    owner = re.fullmatch(r"\+(\d+):\+(\d+)", capabilities.findtext("host/secmodel[model='dac']/baselabel", ""))
    return Host(
        version=version,
        libvirt_version=libvirt_version,
        has_safe_io_thread=hypervisor_version >= IO_THREAD_SINCE_QEMU,
        has_swtpm=offer.find("devices/tpm/enum[@name='backendModel'][value='emulator']") is not None,
        has_vnc=offer.find("devices/graphics/enum[@name='type'][value='vnc']") is not None,
        has_virtio_video=offer.find("devices/video/enum[@name='modelType'][value='virtio']") is not None,
        has_sata=offer.find("devices/disk/enum[@name='bus'][value='sata']") is not None,
        has_generation_id=offer.find("features/genid[@supported='yes']") is not None,
        emulator=offer.findtext("path", ""),
        qemu_user=None if owner is None else QemuUser(int(owner[1]), int(owner[2])),
        domain_type=domain_type,
        arch=arch,
        machine=offer.findtext("machine", ""),
        machines=tuple(sorted({m.get("canonical") or m.text or "" for m in guest.iterfind("machine")})),
        cpu_models=tuple(sorted({mode.get("name", "") for mode in modes} - {"custom"} | {m.text or "" for m in named})),
        panic_model=_panic_model(arch, libvirt_version),
        max_vcpus=min(stated, _MAX_VCPUS.get(arch, stated)),
    )


def _panic_model(arch: str, libvirt_version: int) -> str:
    if arch == "x86_64":
        return "isa"
    return "pvpanic" if arch == "aarch64" and libvirt_version >= PCI_PANIC_DEVICE_SINCE else ""


def newer_flag(lib: Any, connection: Any, name: str) -> int:
    """Return one of NEWER_FLAGS, or 0 if libvirtd or the Python module is too old for it."""
    return int(getattr(lib, name, 0)) if connection.getLibVersion() >= NEWER_FLAGS[name] else 0


def has_room_for_native_io() -> bool:
    """QEMU cannot open a disk once the kernel's AIO events are used up. Half are left for incoming migrations."""
    try:
        return int((AIO_FOLDER / "aio-nr").read_text()) < int((AIO_FOLDER / "aio-max-nr").read_text()) // 2
    except OSError:  # a kernel without AIO
        return False


def has_network(connection: Any, network: NodeNetwork) -> bool:
    if network.kind == NetworkKind.BRIDGE:
        return is_bridge(network.source) and missing_uplink(network.source) is None
    if network.kind == NetworkKind.LIBVIRT:
        return any(one.name() == network.source and one.isActive() for one in connection.listAllNetworks(0))
    return True


def _text(version: int) -> str:
    return f"{version // 1_000_000}.{version // 1000 % 1000}"

"""Writing, reading and rewriting libvirt's domain XML."""

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final
from xml.etree import ElementTree as ET

from fleet.hypervisor.libvirt.boot.network_config import macs_of, seed_version
from fleet.hypervisor.libvirt.hardware.passthrough import gpus_of
from fleet.hypervisor.libvirt.host import AARCH64, Host
from fleet.hypervisor.libvirt.xml import hardware as hardware_xml
from fleet.hypervisor.libvirt.xml.address_bits import put_address_bits
from fleet.hypervisor.libvirt.xml.board import board_version_in, put_newest_board
from fleet.hypervisor.libvirt.xml.cpu import add_cpu
from fleet.hypervisor.libvirt.xml.device_ports import ports_in, serials_in
from fleet.hypervisor.libvirt.xml.disk_bus import sata_disks_in
from fleet.hypervisor.libvirt.xml.disk_ports import add_ports, has_free_port
from fleet.hypervisor.libvirt.xml.disks import (
    DefinedDisk,
    disk_element,
    disks_in,
    list_disks,
    listed_disks,
    seed_element,
)
from fleet.hypervisor.libvirt.xml.display import add_display
from fleet.hypervisor.libvirt.xml.elements import NAMESPACE, add, metadata_of, remove
from fleet.hypervisor.libvirt.xml.firmware import UefiFiles, add_uefi, mark_own_firmware, put_smm
from fleet.hypervisor.libvirt.xml.guest_devices import put_guest_devices
from fleet.hypervisor.libvirt.xml.hardware import ALL_CPUS, Gpus, SharedCpus
from fleet.hypervisor.libvirt.xml.interfaces import (
    DIGEST,
    NEW_MACHINE_ID,
    Attachment,
    attach,
    digest_of,
    forwarding_address,
    put_interfaces,
    seed_version_in,
)
from fleet.hypervisor.libvirt.xml.present_virtual_hardware import present_virtual_hardware_in
from fleet.hypervisor.libvirt.xml.rate_limits import limits_in, put_limits
from fleet.hypervisor.libvirt.xml.revision import EXACT_REVISION, revision_in
from fleet.hypervisor.libvirt.xml.tpm import TPM_MARK, has_tpm
from fleet.hypervisor.libvirt.xml.tuning import is_tunable
from fleet.hypervisor.libvirt.xml.virtual_hardware import CdromFiles, put_virtual_hardware
from fleet.model.domains.board import BOARD_VERSION
from fleet.model.domains.domain import Domain, DomainRecord, DomainState
from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.domains.driver_errors import refused
from fleet.model.instances.protection import protector_of
from fleet.model.instances.sizes import MEMORY_STEP_MB, Size
from fleet.model.instances.stored_request import StoredRequest
from fleet.model.networks.interfaces import Interface
from fleet.model.networks.network import NetworkKind, NodeNetwork
from fleet.model.power.rescue import FREE_GB, Rescue

STATS_SECONDS: Final = 10
RESCUE_MARK: Final = "rescue"  # in the metadata of a live definition
MEMORY_SLOTS_MAX: Final = 32  # each live growth of memory uses one until the next start


@dataclass(frozen=True, slots=True, kw_only=True)
class GuestFiles:
    disks: tuple[DefinedDisk, ...]
    seed: Path
    console: Path
    kernel: Path | None = None  # None: boot from the disk
    initrd: Path | None = None
    uefi: UefiFiles | None = None  # None: BIOS
    cdroms: CdromFiles = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class ParsedDomain:
    domain: Domain  # without state and statistics; `disk_gb` and `gpu_uuids` are known only for fleet's domains
    next_cpus: int  # 0: never resized
    machine: str
    has_panic_device: bool
    board_version: int
    sata_disks: tuple[str, ...]
    is_tunable: bool
    is_rescue: bool
    has_tpm: bool  # the device
    networks: tuple[tuple[str, str], ...]  # type and MAC address of each interface
    attachments: tuple[Attachment, ...]
    forwarded_from: str  # the host address that forwards ports to its first `user` network, if any
    files: frozenset[Path]
    disks: tuple[DefinedDisk, ...]  # meaningful only if fleet has created the domain
    disk_sources: tuple[str, ...]  # path or volume name of each writable disk that is not shareable
    has_network_disk: bool  # also as the target of a copy
    nvram: str  # the file of the UEFI variables, if any
    gpus: Gpus
    cpu_lists: frozenset[str]  # those of its threads
    is_confined: bool  # fleet has set them to the shared CPUs
    is_restricted_to_cell: bool  # by its cgroup


def domain_xml(
    spec: DomainSpec, host: Host, files: GuestFiles, networks: Sequence[NodeNetwork], shared: SharedCpus = ALL_CPUS
) -> str:
    domain = ET.Element("domain", type=host.domain_type)
    add(domain, "name", text=spec.uuid)
    add(domain, "uuid", text=spec.uuid)
    add(domain, "title", text=spec.name)
    metadata = add(
        add(domain, "metadata"),
        f"{{{NAMESPACE}}}instance",
        uuid=spec.uuid,
        namespace=spec.namespace,
        image_sha256=spec.needed_image.file.sha256 if spec.needed_image else "",
        gpu_uuids=" ".join(spec.gpu_uuids),
        forwarded_from=forwarding_address(networks),
        seed_version=str(seed_version(spec)),
        **record_metadata(spec.record),
    )
    list_disks(metadata.attrib, spec.disks)
    if spec.request.get("interfaces"):
        metadata.set(DIGEST, digest_of(spec.interfaces))
    if spec.new_machine_id:
        metadata.set(NEW_MACHINE_ID, "yes")
    if spec.own_disk:
        metadata.set("own_disk", "yes")
    if spec.had_tpm:
        metadata.set(TPM_MARK, "yes")
    system = add(domain, "os")
    kind = add(system, "type", text="hvm", arch=host.arch)
    if host.machine:
        kind.set("machine", spec.machine or host.machine)
    has_devices = spec.gpus or spec.hardware.groups
    add_boot(system, host, files, saves_buffers=bool(spec.request.get("max_memory_mb")) and not has_devices)
    add(add(domain, "features"), "acpi")
    if host.machine:
        add_cpu(domain, spec, host)
        add(domain, "iothreads", text="1")
    set_size(domain, Size(spec.cpus, spec.memory_mb, spec.disk_gb), spec.request, host)
    add(domain, "on_reboot", text="restart")
    has_panic_device = spec.panic_device and bool(host.panic_model)
    # Any other action would keep a guest from rebooting by itself. The worker decides (`agent/watches/panics.py`).
    add(domain, "on_crash", text="preserve" if has_panic_device else "destroy")
    devices = add(domain, "devices")
    if has_panic_device:
        add(devices, "panic", model=host.panic_model)
    _add_devices(devices, spec, files, networks)
    add_display(devices, host)
    put_virtual_hardware(domain, spec.virtual_hardware, files.cdroms, host)
    put_guest_devices(domain, spec.virtual_hardware, host, spec.virtio_disks)
    if spec.board_version >= BOARD_VERSION:
        put_newest_board(domain, host)
    hardware_xml.put_hardware(domain, spec.hardware, gpus_of(spec), shared)
    put_smm(domain)
    mark_own_firmware(domain)
    put_address_bits(domain, host)
    put_limits(domain)
    add_ports(devices, kind.get("machine", ""))
    return ET.tostring(domain, encoding="unicode")


def add_boot(system: ET.Element, host: Host, files: GuestFiles, *, saves_buffers: bool) -> None:
    if files.uefi is not None:
        add_uefi(system, files.uefi)
    if files.kernel is not None:
        add(system, "kernel", text=str(files.kernel))
        if files.initrd is not None:
            add(system, "initrd", text=str(files.initrd))
        # With memory slots, Linux reserves 64 MiB of bounce buffers. virtio needs none, and a small guest would panic.
        buffers = " swiotlb=128" if saves_buffers else ""
        # Under emulation, the self-tests of the ciphers take a fifth of the kernel's start.
        self_tests = " cryptomgr.notests" if host.domain_type == "qemu" else ""
        serial_port = "ttyAMA0" if host.arch == AARCH64 else "ttyS0"
        add(system, "cmdline", text=f"console={serial_port} quiet no_timer_check{self_tests}{buffers}")
    else:
        add(system, "boot", dev="hd")


def set_size(domain: ET.Element, size: Size, request: StoredRequest, host: Host) -> None:
    """Replace the vCPUs and memory of a definition, with empty sockets and slots up to the request's maxima."""
    remove(domain, "memory", "currentMemory", "maxMemory", "vcpu", "vcpus", "cpu/numa", "devices/memory")
    maxima = request if host.arch == "x86_64" else {}  # QEMU's other machines cannot hot-plug as fleet defines them
    sockets = max(size.cpus, min(maxima.get("max_cpus", 0), host.max_vcpus))
    slots = min(MEMORY_SLOTS_MAX, (maxima.get("max_memory_mb", 0) - size.memory_mb) // MEMORY_STEP_MB)
    add(domain, "memory", text=str(size.memory_mb * 1024), unit="KiB")
    vcpu = add(domain, "vcpu", text=str(sockets))
    if sockets > size.cpus:
        vcpu.set("current", str(size.cpus))
    if sockets > 1 and can_unplug_vcpus(domain):
        vcpus = add(domain, "vcpus")
        for index in range(sockets):
            enabled = "yes" if index < size.cpus else "no"
            add(vcpus, "vcpu", id=str(index), enabled=enabled, hotpluggable="yes" if index else "no")
    if slots > 0 and (cpu := domain.find("cpu")) is not None:
        add(domain, "maxMemory", text=str(maxima["max_memory_mb"]), unit="MiB", slots=str(slots))
        add(add(cpu, "numa"), "cell", id="0", cpus=f"0-{sockets - 1}", memory=str(size.memory_mb), unit="MiB")


def set_next_size(domain: ET.Element, size: Size, request: StoredRequest, host: Host) -> None:
    """Resize a stored definition. `put_hardware` must follow: the topology and the CPU set depend on the vCPUs."""
    set_size(domain, size, request, host)
    metadata_of(domain).update(disk_gb=str(size.disk_gb), next_cpus=str(size.cpus), next_memory_mb=str(size.memory_mb))


def can_unplug_vcpus(domain: ET.Element) -> bool:
    """Without KVM, QEMU 7.2 never completes an unplug and crashes later."""
    return domain.get("type") == "kvm" and domain.find("os/type[@arch='x86_64']") is not None


def _add_devices(devices: ET.Element, spec: DomainSpec, files: GuestFiles, networks: Sequence[NodeNetwork]) -> None:
    devices.extend(disk_element(disk) for disk in files.disks)
    if spec.virtual_hardware.seed:
        devices.append(seed_element(files.seed))
    interfaces = spec.interfaces or [Interface(mac=mac) for mac in macs_of(spec)]
    put_interfaces(devices, interfaces, networks, seed_version(spec))
    serial = add(devices, "serial", type="pty")
    add(serial, "log", file=str(files.console), append="on")
    channel = add(devices, "channel", type="unix")
    add(channel, "target", type="virtio", name="org.qemu.guest_agent.0")
    add(devices, "controller", type="usb", model="none")
    add(add(devices, "rng", model="virtio"), "backend", text="/dev/urandom", model="random")
    balloon = add(devices, "memballoon", model="virtio", freePageReporting="on")
    add(balloon, "stats", period=str(STATS_SECONDS))


def record_metadata(record: DomainRecord) -> dict[str, str]:
    # After a rollback, the rebuild of 0.5.0 would skip a guest whose request has a field that it does not know.
    request = dict(record.request)
    basic_filters = request.pop("basic_filters", [])
    virtual_hardware = dict(record.request.get("virtual_hardware", {}))
    smbios_uuid = virtual_hardware.pop("smbios_uuid", "")
    if smbios_uuid:
        request["virtual_hardware"] = virtual_hardware
    metadata = {
        "name": record.name,
        "request": json.dumps(request),
        "revision": "" if record.revision is None else str(record.revision),
        "protected": "yes" if record.protected else "no",
        "user_data_sha256": record.user_data_sha256,
    }
    if record.protected_by is not None:
        metadata["protected_by"] = str(record.protected_by)
    if record.disk_ids is not None:
        metadata["disk_ids"] = json.dumps(record.disk_ids)
    if basic_filters:
        metadata["basic_filters"] = json.dumps(basic_filters)
    if smbios_uuid:
        metadata["smbios_uuid"] = smbios_uuid
    return metadata


def with_record(metadata: Mapping[str, str], record: DomainRecord) -> dict[str, str]:
    """Return a domain's metadata with a new record. A remaining `EXACT_REVISION` could pass for a later revision."""
    outdated = {EXACT_REVISION, "basic_filters", "smbios_uuid"}
    kept = {name: value for name, value in metadata.items() if name not in outdated}
    return kept | record_metadata(record)


def metadata_in(xml: str) -> dict[str, str]:
    """Return the attributes of fleet's metadata. A foreign domain has none."""
    return metadata_of(ET.fromstring(xml))  # noqa: S314 - libvirt wrote it


def rescue_metadata(rescue: Rescue) -> dict[str, str]:
    """Return what a live definition keeps of its rescue, for a ledger that has lost it."""
    return {RESCUE_MARK: "yes", "rescue_image": rescue.image, "rescue_disk_gb": str(rescue.disk_gb)}


def _rescue_in(metadata: Mapping[str, str]) -> Rescue | None:
    """stored(0.4.0): its domains have only the mark, without the rescue's image and size."""
    if RESCUE_MARK not in metadata:
        return None
    return Rescue(image=metadata.get("rescue_image", "unknown"), disk_gb=int(metadata.get("rescue_disk_gb", FREE_GB)))


def read_definition(xml: str, persistent_xml: str | None = None) -> ParsedDomain:
    """The metadata of `persistent_xml` stands in if `xml` has none. Its revision does not, so that it is written."""
    domain = ET.fromstring(xml)  # noqa: S314 - libvirt wrote it
    metadata = metadata_of(domain)
    revision = revision_in(metadata)
    if not metadata and persistent_xml is not None:
        metadata = metadata_in(persistent_xml)
    balloon = domain.find("devices/memballoon")
    kind = domain.find("os/type")
    paths = [element.get("file") for element in domain.iterfind("devices/disk//source")]
    paths += [domain.findtext("os/kernel"), domain.findtext("os/initrd")]
    memory_mb = int(domain.findtext("memory", "0")) // 1024  # libvirt always writes KiB
    request: StoredRequest = json.loads(metadata.get("request", "{}"))
    if "basic_filters" in metadata:
        request["basic_filters"] = json.loads(metadata["basic_filters"])
    if "smbios_uuid" in metadata:
        request["virtual_hardware"] = {**request.get("virtual_hardware", {}), "smbios_uuid": metadata["smbios_uuid"]}
    plugged = domain.find("vcpu[@current]")
    vcpus = int(domain.findtext("vcpu", "1") if plugged is None else plugged.attrib["current"])
    hardware = hardware_xml.hardware_in(metadata)
    pci_addresses = hardware_xml.pci_addresses_in(domain)
    cpu_lists = hardware_xml.cpu_lists_in(domain)
    memory_mode = hardware_xml.memory_mode_in(domain, hardware.cell)
    # Only the balloon of a resized guest lowers the charge, and none frees locked memory.
    if "next_memory_mb" in metadata and not hardware and not pci_addresses:
        memory_mb = -(-int(domain.findtext("currentMemory") or memory_mb * 1024) // 1024)
    request["memory_mb"] = max(memory_mb, int(metadata.get("next_memory_mb", 0)))
    if next_cpus := int(metadata.get("next_cpus", 0)):
        request["cpus"] = next_cpus
    root, *data_disks = listed_disks(metadata)
    defined_disks = disks_in(domain)
    attached = {disk.name for disk in defined_disks}
    defined = Domain(
        uuid=domain.findtext("uuid", ""),
        name=metadata.get("name", domain.findtext("name", "")),
        state=DomainState.UNKNOWN,
        owned=bool(metadata),
        adopted="adopted" in metadata,
        vcpus=vcpus,
        memory_mb=memory_mb,
        disk_gb=root.size_gb,
        pool=root.pool,
        data_disks=tuple(data_disks),
        detached_disks=tuple(disk.name for disk in data_disks if disk.name not in attached),
        has_free_port=has_free_port(domain),
        gpu_uuids=tuple(metadata.get("gpu_uuids", "").split()),
        free_page_reporting=balloon is not None and balloon.get("freePageReporting") == "on",
        request={**request, "namespace": metadata.get("namespace", "")},
        image_sha256=metadata.get("image_sha256", ""),
        revision=revision,
        protected=metadata.get("protected") == "yes",
        protected_by=protector_of(metadata.get("protected_by"), protected="protected_by" in metadata),
        user_data_sha256=metadata.get("user_data_sha256", ""),
        disk_ids=json.loads(metadata.get("disk_ids", "null")),
        macs=tuple(mac.get("address", "") for mac in domain.iterfind("devices/interface/mac")),
        own_disk="own_disk" in metadata,
        has_uefi=bool(_nvram(domain)),
        present_hardware=present_virtual_hardware_in(domain) if metadata and "adopted" not in metadata else {},
        had_tpm=TPM_MARK in metadata,
        seed_version=seed_version_in(metadata),
        has_new_machine_id=NEW_MACHINE_ID in metadata,
        pci_addresses=pci_addresses,
        hardware=hardware,
        device_ports=ports_in(domain, hardware.addresses),
        device_serials=serials_in(domain, hardware.addresses),
        allowed_cpus=hardware_xml.union_of(cpu_lists),
        is_bound_to_cell=memory_mode == "strict",
        rescue=_rescue_in(metadata),
    )
    return ParsedDomain(
        domain=defined,
        next_cpus=next_cpus,
        machine="" if kind is None else kind.get("machine", ""),
        has_panic_device=domain.find("devices/panic") is not None,
        board_version=board_version_in(metadata),
        sata_disks=sata_disks_in(domain),
        is_tunable=is_tunable(domain),
        is_rescue=RESCUE_MARK in metadata,
        has_tpm=has_tpm(domain),
        networks=tuple(
            (interface.get("type", ""), address.get("address", ""))
            for interface in domain.iterfind("devices/interface")
            if (address := interface.find("mac")) is not None
        ),
        attachments=tuple(map(Attachment.of, domain.iterfind("devices/interface"))),
        forwarded_from=metadata.get("forwarded_from", ""),
        files=frozenset(Path(path) for path in paths if path),
        disks=defined_disks,
        has_network_disk=domain.find("devices/disk//source[@protocol]") is not None,
        disk_sources=tuple(
            source.get("file") or source.get("dev") or source.get("volume") or source.get("name") or ""
            for disk in domain.iterfind("devices/disk[@device='disk']")
            if (source := disk.find("source")) is not None
            and disk.find("readonly") is None
            and disk.find("shareable") is None
        ),
        nvram=_nvram(domain),
        gpus=hardware_xml.gpus_in(domain),
        cpu_lists=cpu_lists,
        is_confined=hardware_xml.is_confined(domain),
        is_restricted_to_cell=memory_mode == "restrictive",
    )


def _nvram(domain: ET.Element) -> str:
    source = domain.find("os/nvram/source")
    return domain.findtext("os/nvram", "").strip() if source is None else source.get("file", "")


def moved_definition(
    xml: str, folders: Mapping[Path, str], here: Sequence[NodeNetwork], there: Mapping[str, tuple[str, str]]
) -> str:
    """Rewrite paths and networks for the destination of a migration. `folders` maps local folders to remote ones."""

    def moved(path: Path) -> str:
        local = next(filter(path.is_relative_to, folders), None)
        return str(path if local is None else folders[local] / path.relative_to(local))

    domain = ET.fromstring(xml)  # noqa: S314 - libvirt wrote it
    for element in domain.iter():
        if path := element.get("file"):
            element.set("file", moved(Path(path)))
    for name in ("os/kernel", "os/initrd", "os/nvram"):
        if (boot := domain.find(name)) is not None and boot.text:
            boot.text = moved(Path(boot.text))
    forwarded_from = ""
    for interface in domain.iterfind("devices/interface"):
        attachment = Attachment.of(interface)
        network = attachment.among(here)
        if network is None:
            raise refused(f"the guest is on a network that NODE_NETWORKS does not name: {set(attachment.sources)}")
        # The default network may have another name on the destination.
        name = next(iter(there), "") if network is here[0] and network.name not in there else network.name
        if name not in there:
            raise refused(f"the other node has no network {network.name}")
        kind, source = there[name]
        if kind == NetworkKind.USER and limits_in(metadata_of(domain)).network_rate_mb:
            raise refused(f"{name} is a `user` network on the other node, where the guest's rate cannot be limited")
        if kind == NetworkKind.USER and interface.find("driver[@queues]") is not None:
            raise refused(f"{name} is a `user` network on the other node, with only one queue; stop the guest first")
        attach(interface, NetworkKind(kind), source)
        if kind == NetworkKind.USER:
            forwarded_from = forwarded_from or source
    if (own := domain.find(f"metadata/{{{NAMESPACE}}}instance")) is not None:
        own.set("forwarded_from", forwarded_from)
    return ET.tostring(domain, encoding="unicode")


def with_machine(xml: str, machine: str) -> str:
    """Only for a guest without memory. An empty `machine` changes nothing."""
    domain = ET.fromstring(xml)  # noqa: S314 - libvirt wrote it
    if machine:
        [kind] = domain.findall("os/type")
        kind.set("machine", machine)
    return ET.tostring(domain, encoding="unicode")

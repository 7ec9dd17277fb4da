"""What tests of snapshots share: a disk image, and a snapshot as a source."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from fleet.disk_stream.chain import StoredDisk
from fleet.disk_stream.copy import ReadableDisk, copy_blocks
from fleet.disk_stream.qcow2_writer import Qcow2Writer
from fleet.disk_stream.sums import SumsWriter
from fleet.hypervisor.contract import DiskSource, Hypervisor
from fleet.hypervisor.libvirt.connection import import_libvirt
from fleet.hypervisor.libvirt.driver import LibvirtHypervisor
from fleet.hypervisor.libvirt.xml.disks import alias_of
from fleet.model.disks import ROOT
from fleet.model.image import Image, ImageFile, ImageFormat
from fleet.model.operations.progress import never
from fleet.storage.incoming import IncomingFile
from tests.hypervisor.image_files import digest
from tests.support.storage.stored_disks import stored_file

# Prints U on the serial port and halts.
BOOT_SECTOR = bytes.fromhex("baf803b055eef4ebfd").ljust(510, b"\0") + b"\x55\xaa"
IMAGE_CONTENT = BOOT_SECTOR.ljust(2**22, b"\x11")


def put_disk_image(driver: LibvirtHypervisor) -> Image:
    """Put an image that boots and has no zeros after its first sector into the driver's cache."""
    file = ImageFile(digest(IMAGE_CONTENT), len(IMAGE_CONTENT))
    driver.images.folder.mkdir(parents=True, exist_ok=True)
    (driver.images.folder / f"{file.sha256}.raw").write_bytes(IMAGE_CONTENT)
    return Image(id="d", name="d", format=ImageFormat.RAW, arch="x86_64", min_disk_gb=1, file=file)


def incoming(content: bytes) -> IncomingFile:
    return IncomingFile(len(content), digest(content), lambda: [content[:1000], content[1000:]])


def stored(content: bytes) -> StoredDisk:
    return StoredDisk([stored_file(content)])


def qcow2_of(disk: ReadableDisk) -> bytes:
    content = bytearray()
    file = Qcow2Writer(disk.size_bytes, content.extend)
    for _step in copy_blocks(disk, file, SumsWriter(lambda _sums: None)):
        pass
    header = file.finish()
    return header + content[len(header) :]


def copied(
    driver: Hypervisor, uuid: str, names: Sequence[str] = (ROOT,), *, first: Callable[[], object] = lambda: None
) -> dict[str, bytes]:
    """Return a qcow2 of each disk. `first` runs after the moment of the copy, and before any read."""
    with driver.copy_out(uuid, never, names=names) as copy:
        first()
        return {name: qcow2_of(disk) for name, disk in copy.disks.items()}


def take_snapshot(driver: Hypervisor, uuid: str, names: tuple[str, ...] = (ROOT,)) -> DiskSource:
    with driver.copy_out(uuid, never, names=names) as copy:
        variables = None if copy.variables is None else incoming(copy.variables)
        return DiskSource({name: stored(qcow2_of(disk)) for name, disk in copy.disks.items()}, variables)


def content_of(disk: StoredDisk) -> bytes:
    [file] = disk.files
    return file.read(0, file.size_bytes)


def write_as_guest(driver: LibvirtHypervisor, uuid: str, *commands: str) -> None:
    """Run commands of qemu-io on the disk of a running guest, on the path that its own requests take."""
    libvirt, qemu = import_libvirt()
    domain = libvirt.open(driver.uri).lookupByUUIDString(uuid)
    device = alias_of(ROOT) if alias_of(ROOT) in domain.XMLDesc() else "/machine/peripheral/virtio-disk0/virtio-backend"
    for command in (*commands, "flush"):
        line = f'qemu-io -d {device} "{command}"'
        assert not qemu.qemuMonitorCommand(domain, line, qemu.VIR_DOMAIN_QEMU_MONITOR_COMMAND_HMP)

"""What tests of snapshots share: a disk image, and a snapshot as a source."""

from __future__ import annotations

from fleet.disk_stream.chain import StoredDisk
from fleet.hypervisor.contract import DiskSource, Hypervisor
from fleet.hypervisor.libvirt.connection import import_libvirt
from fleet.hypervisor.libvirt.driver import LibvirtHypervisor
from fleet.model.disks import ROOT
from fleet.model.image import Image, ImageFile, ImageFormat
from fleet.model.progress import never, no_progress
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


def take_snapshot(driver: Hypervisor, uuid: str, names: tuple[str, ...] = (ROOT,)) -> DiskSource:
    copy = driver.copy_out(uuid, no_progress, never, names=names)
    variables = None if copy.variables is None else incoming(copy.variables.read_bytes())
    source = DiskSource({name: stored(disk.path.read_bytes()) for name, disk in copy.disks.items()}, variables)
    driver.discard_copy(uuid)
    return source


def content_of(disk: StoredDisk) -> bytes:
    [file] = disk.files
    return file.read(0, file.size_bytes)


def write_as_guest(driver: LibvirtHypervisor, uuid: str, *commands: str) -> None:
    """Run commands of qemu-io on the disk of a running guest, on the path that its own requests take."""
    libvirt, qemu = import_libvirt()
    domain = libvirt.open(driver.uri).lookupByUUIDString(uuid)
    for command in (*commands, "flush"):
        line = f'qemu-io -d /machine/peripheral/virtio-disk0/virtio-backend "{command}"'
        assert not qemu.qemuMonitorCommand(domain, line, qemu.VIR_DOMAIN_QEMU_MONITOR_COMMAND_HMP)

"""Finds out whether anything else on a host can reach a file, before the file is deleted.

| way to a file | where it is found |
|---|---|
| a disk, its chain, a kernel, any other path | the live, inactive and saved definitions, and those of snapshots |
| a backing file or data file | the header of each image; libvirt lists no chain for a stopped domain |
| a volume of a storage pool | libvirt; an overlay in a pool counts even if no domain has it |
| a symbolic link, a hard link, a second mount | the file's device and inode |
| a folder that a guest has mounted | the file's parents |
| a network disk | its name in those definitions |
| a loop device | sysfs |
| a domain of another host | nowhere, so a file on a network file system always counts as used |

A way that cannot be followed to its end may lead to any file, so it protects all of them.
"""

import os
import re
from collections.abc import Collection, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, Final
from xml.etree import ElementTree as ET

from fleet.hypervisor.libvirt.xml.domain import read_definition
from fleet.storage.formats.image_links import HEADER_BYTES_MAX, SELF_CONTAINED, UnknownLinks, read_links
from fleet.storage.mounted_folder import network_file_system

BLOCK_DEVICES: Final = Path("/sys/block")
_QEMU_ARGUMENT: Final = "{http://libvirt.org/schemas/domain/qemu/1.0}arg"
_IMAGE_ELEMENTS: Final = frozenset({"disk", "backingStore", "mirror"})
_PROTOCOL: Final = re.compile(r"[^/]*:")  # how QEMU tells json:{...} and nbd://... from a path

FileKey = str | tuple[int, int]  # the path without symbolic links, or the device and the inode


class FileUsers:
    """All on a host but the excepted domain. It blocks, so use it only inside a call of the connection."""

    def __init__(
        self, lib: Any, connection: Any, excepted_uuid: bytes = b"", excepted_disks: Collection[str] = ()
    ) -> None:
        self._lib = lib
        self._connection = connection
        self._users: dict[FileKey, str] = {}
        self._folder_users: dict[FileKey, str] = {}
        self._doubts: list[str] = []
        self._followed: set[tuple[str, str, str]] = set()
        volumes = self._list_volumes()  # first, because it also makes libvirt notice new files in its pools
        for domain in self._connection.listAllDomains(0):
            if domain.UUID() != excepted_uuid:
                self._add_domain(domain)
        excepted_paths = {os.path.realpath(disk) for disk in excepted_disks}
        for volume in volumes:
            path = volume.findtext("target/path", "")
            backing_file = volume.findtext("backingStore/path")
            if backing_file and os.path.realpath(path) not in excepted_paths:
                self._add_path(str(Path(path).parent / backing_file), f"volume {path}")
        for name_file in BLOCK_DEVICES.glob("loop*/loop/backing_file"):
            with suppress(FileNotFoundError):  # it was detached just now
                self._add_path(os.fsdecode(name_file.read_bytes()).rstrip("\n"), f"/dev/{name_file.parts[-3]}")

    def user_of(self, path: str) -> str | None:
        """Return who is known to use the file, or the network disk of that name."""
        return next((self._users[key] for key in (path, *_keys(path)) if key in self._users), None)

    def reason_to_keep(self, path: str) -> str | None:
        """None: nothing else can reach the file."""
        if user := self.user_of(path):
            return f"{user} uses it too"
        for folder in Path(os.path.realpath(path)).parents:
            for key in _keys(str(folder)):
                if key in self._folder_users:
                    return f"{self._folder_users[key]} has access to the folder {folder}"
        if file_system := network_file_system(path):
            return f"it is on {file_system}, where a domain of another host may use it"
        return self._doubts[0] if self._doubts else None

    def _list_volumes(self) -> list[ET.Element]:
        pools = []
        with suppress(self._lib.libvirtError):  # libvirt's storage driver is optional
            pools = self._connection.listAllStoragePools(self._lib.VIR_CONNECT_LIST_STORAGE_POOLS_ACTIVE)
        volumes = []
        for pool in pools:
            with suppress(self._lib.libvirtError):  # a busy pool keeps its last list
                pool.refresh(0)
            for volume in pool.listAllVolumes(0) if pool.isActive() else ():
                with suppress(self._lib.libvirtError):  # it was deleted just now
                    volumes.append(ET.fromstring(volume.XMLDesc(0)))  # noqa: S314 - libvirt wrote it
        return volumes

    def _add_domain(self, domain: Any) -> None:
        try:
            documents = [domain.XMLDesc(0), domain.XMLDesc(self._lib.VIR_DOMAIN_XML_INACTIVE)]
            if domain.hasManagedSaveImage(0):
                documents.append(domain.managedSaveGetXMLDesc(0))
            documents += [snapshot.getXMLDesc(0) for snapshot in domain.listAllSnapshots(0)]
        except self._lib.libvirtError as error:
            if error.get_error_code() != self._lib.VIR_ERR_NO_DOMAIN:
                self._doubts.append(f"domain {domain.name()} may use it: {error}")
            return
        described = read_definition(documents[0]).domain
        user = f"domain {described.name}"
        # fleet writes the whole chain into its own definitions, and accepts only images that name no other file.
        is_complete = described.owned and not described.adopted
        for document in documents:
            for element in ET.fromstring(document).iter():  # noqa: S314 - libvirt wrote it
                for path in _named_paths(element):
                    self._add_path(path, user)
                if element.tag == "source" and element.get("protocol"):
                    self._users.setdefault(element.get("name", ""), user)
                if element.tag == "source" and element.get("dir"):
                    self._folder_users |= dict.fromkeys(_keys(element.attrib["dir"]), user)
                if element.tag in _IMAGE_ELEMENTS and not is_complete:
                    self._add_disk(element, user)
                if element.tag == _QEMU_ARGUMENT:
                    self._add_argument(element.get("value", ""), user)

    def _add_disk(self, disk: ET.Element, user: str) -> None:
        source = disk.find("source")
        if source is None or not source.attrib or source.get("dir"):
            return
        formats = [element.get("type", "") for element in disk if element.tag in {"driver", "format"}]
        image_format = formats[0] if formats else ""
        path = source.get("file") or source.get("dev")
        if path:
            self._add_image(path, image_format, user)
        elif source.get("pool"):
            self._add_volume(source.attrib["pool"], source.get("volume", ""), image_format, user)
        elif source.get("protocol") == "nbd" or disk.get("type") == "vhostuser":
            self._doubts.append(f"{user} may use it: another program serves one of its disks")
        elif image_format not in SELF_CONTAINED and source.keys() != ["index"]:  # only an index: an empty drive
            self._doubts.append(f"{user} may use it: the header of one of its network disks cannot be read")

    def _add_volume(self, pool: str, name: str, image_format: str, user: str) -> None:
        try:
            path = self._connection.storagePoolLookupByName(pool).storageVolLookupByName(name).path()
        except self._lib.libvirtError as error:
            self._doubts.append(f"{user} may use it: its volume {pool}/{name} cannot be found ({error})")
            return
        self._add_image(path, image_format, user)

    def _add_argument(self, argument: str, user: str) -> None:
        """A definition can pass any option to QEMU, also a disk."""
        for part in re.split(r'[,="]', argument):
            path = part.removeprefix("file:")
            if path.startswith("/"):
                self._add_path(path, user)
                if os.path.isfile(path):  # noqa: PTH113 - Path.is_file raises an error in a closed folder
                    self._add_image(path, "", user)

    def _add_image(self, path: str, image_format: str, user: str) -> None:
        """Add an image and all files that its header leads to."""
        waiting = [(path, image_format)]
        while waiting:
            path, image_format = waiting.pop()
            visit = (os.path.realpath(Path(path).parent), Path(path).name, image_format)
            if visit in self._followed:
                continue
            self._followed.add(visit)
            self._add_path(path, user)
            try:
                if image_format in SELF_CONTAINED:
                    with suppress(FileNotFoundError):
                        Path(path).stat()  # in a closed folder, it could be a link to any file
                    continue
                for link in read_links(self._read_header(path), image_format):
                    waiting += [(linked, link.format) for linked in _resolve(link.name, path)]
            except OSError as error:
                self._doubts.append(f"{user} may use it: {path} cannot be read ({error.strerror})")
            except UnknownLinks as error:
                self._doubts.append(f"{user} may use it: {path} {error}")

    def _add_path(self, path: str, user: str) -> None:
        for key in _keys(path):
            self._users.setdefault(key, user)

    def _read_header(self, path: str) -> bytes:
        try:
            image = os.open(path, os.O_RDONLY | os.O_NONBLOCK)  # a pipe must not block the open
            try:
                return os.pread(image, HEADER_BYTES_MAX, 0)
            finally:
                os.close(image)
        except OSError:
            # The disks of guests usually belong to root or QEMU. libvirt reads them for us if they are in a pool.
            with suppress(self._lib.libvirtError):
                return self._download_header(self._connection.storageVolLookupByPath(path))
            raise

    def _download_header(self, volume: Any) -> bytes:
        stream = self._connection.newStream(0)
        volume.download(stream, 0, HEADER_BYTES_MAX, 0)
        header = bytearray()
        while part := stream.recv(HEADER_BYTES_MAX):
            header += part
        stream.finish()
        return bytes(header)


def _named_paths(element: ET.Element) -> Iterator[str]:
    for value in (element.text or "", *element.attrib.values()):
        if value.startswith("/"):
            yield value


def _resolve(name: str, image: str) -> set[str]:
    """Return the paths that a name in an image's header can mean."""
    name = name.removeprefix("file:")
    if _PROTOCOL.match(name):
        raise UnknownLinks("names its backing file by a protocol")
    # If the image is a symbolic link, versions of libvirt differ in the folder at which a relative name starts.
    paths = {str(Path(start).parent / name) for start in (image, os.path.realpath(image))}
    return set(filter(os.path.exists, paths)) or paths


def _keys(path: str) -> list[FileKey]:
    keys: list[FileKey] = [os.path.realpath(path)]
    with suppress(OSError):
        found = Path(path).stat()
        keys.append((found.st_dev, found.st_ino))
    return keys

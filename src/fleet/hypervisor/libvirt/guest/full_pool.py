"""A guest that QEMU has paused because a write found no room. QEMU repeats that write when the guest continues."""

from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, Final

from fleet.hypervisor.libvirt.connection import LibvirtConnection, LibvirtLane
from fleet.hypervisor.libvirt.disks.changes import live_tree
from fleet.hypervisor.libvirt.disks.mirrors import mirrors_of
from fleet.hypervisor.libvirt.guest import arrival
from fleet.hypervisor.libvirt.guest.clock import set_clock
from fleet.hypervisor.libvirt.power import GUEST_SECONDS
from fleet.model.base.units import GIB
from fleet.storage.files import free_bytes
from fleet.time_limit import TimeLimit

ROOM_BYTES_MIN: Final = GIB  # with less, the guest would soon be paused again


def has_room_again(link: LibvirtConnection, uuid: str, limit: TimeLimit) -> bool:
    if link.is_stalled(uuid):  # its QEMU may hang
        return False
    folders = link.on_domain(uuid, partial(_full_folders, link.libvirt), GUEST_SECONDS, lane=LibvirtLane.GUEST)
    if not folders:
        return False
    try:
        return limit.run(lambda: min(map(free_bytes, folders))) >= ROOM_BYTES_MIN
    except OSError:  # also a timeout
        return False


def waits_for_room(link: LibvirtConnection, uuid: str) -> bool:
    """Whichever file had no room: a disk, a network disk, or a snapshot's scratch file."""
    if link.is_stalled(uuid):
        return False
    return bool(link.on_domain(uuid, partial(_lacks_room, link.libvirt), GUEST_SECONDS, lane=LibvirtLane.GUEST))


def resume(link: LibvirtConnection, uuid: str) -> None:
    _resume_if(link, uuid, has_paused)


def resume_after_scratch(link: LibvirtConnection, uuid: str) -> None:
    """The write that found no room was to a snapshot's scratch file, which a network disk has too."""
    _resume_if(link, uuid, _lacks_room)


def _resume_if(link: LibvirtConnection, uuid: str, is_wanted: Callable[[Any, Any], bool]) -> None:
    lib = link.libvirt

    def resume_undisturbed(domain: Any) -> None:
        if not is_wanted(lib, domain) or arrival.is_held(lib, domain):
            return
        # A migration, a fork or a move of a disk that has found the guest paused relies on that.
        if domain.jobInfo()[0] == lib.VIR_DOMAIN_JOB_NONE and not mirrors_of(domain):
            domain.resume()
            set_clock(lib, domain)

    link.on_domain(uuid, resume_undisturbed, lane=LibvirtLane.GUEST)


def has_paused(lib: Any, domain: Any) -> bool:
    """Use it inside a call to libvirt."""
    return bool(_full_folders(lib, domain))


def _lacks_room(lib: Any, domain: Any) -> bool:
    """Whether the guest is paused, and a lack of room is the only cause."""
    if tuple(domain.state()) != (lib.VIR_DOMAIN_PAUSED, lib.VIR_DOMAIN_PAUSED_IOERROR):
        return False
    return set(domain.diskErrors().values()) == {lib.VIR_DOMAIN_DISK_ERROR_NO_SPACE}


def _full_folders(lib: Any, domain: Any) -> list[Path]:
    """Empty: the guest is not paused, or a full file system is not the only cause."""
    if not _lacks_room(lib, domain):
        return []
    live = live_tree(domain)
    folders = []
    for target in domain.diskErrors():
        source = live.find(f"devices/disk/target[@dev='{target}']/../source[@file]")
        if source is None:
            return []
        folders.append(Path(source.attrib["file"]).parent)
    return folders

"""Beginning the swap of a guest's disks, and completing one, whoever began it. `restore.py` has the steps."""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from functools import partial
from typing import Any, Final
from uuid import uuid4
from xml.etree import ElementTree as ET

from fleet.hypervisor.libvirt.connection import DISK_CALL_SECONDS, LibvirtConnection, LibvirtLane
from fleet.hypervisor.libvirt.xml.board import renew_generation_id
from fleet.hypervisor.libvirt.xml.disk_bus import is_on_sata, move_to_sata
from fleet.hypervisor.libvirt.xml.disks import disks_in, element_of, put_disk, set_volume
from fleet.hypervisor.libvirt.xml.elements import metadata_of
from fleet.hypervisor.libvirt.xml.firmware import mark_own_firmware, put_smm
from fleet.model.disks import DEFAULT_POOL, ROOT, Disk
from fleet.model.domains.driver_errors import Fault, HypervisorError, file_errors, refused
from fleet.storage.guests import GuestStorage
from fleet.storage.markers import marker_key
from fleet.storage.pool import STAGING_PREFIX
from fleet.storage.swap import DiskSwap, Intent, Outcome, swaps_in
from fleet.telemetry import get_logger

_KEPT_IN_OS: Final = frozenset({"type", "smbios"})

_log = get_logger(__name__)


@dataclass(frozen=True, slots=True)
class GuestSwaps:
    link: LibvirtConnection
    storage: GuestStorage
    uuid: str

    def new(self, pools: Iterable[str]) -> DiskSwap:
        return DiskSwap(self._own_prefix + uuid4().hex, self.storage.online(self.uuid, pools))

    def unfinished(self, pools: Iterable[str] = ()) -> list[DiskSwap]:
        """Look in the default pool and in `pools`. Raises StorageOffline if a swap needs an offline pool."""
        found = []
        with file_errors("the guest's folder cannot be used"):
            for swap in swaps_in(self.storage.online(self.uuid, [DEFAULT_POOL, *pools])):
                intent = swap.intent()
                its_pools = set(intent.replaced if intent else swap.volumes)
                if not self.is_own(swap):
                    its_pools.intersection_update(self.storage.pools.names)
                found.append(DiskSwap(swap.name, self.storage.online(self.uuid, its_pools)))
        return found

    def is_own(self, swap: DiskSwap) -> bool:
        return swap.name.startswith(self._own_prefix)

    def settle(self, swap: DiskSwap, tpm_lock: AbstractContextManager[Any]) -> None:
        """Complete a committed swap, and remove any other. The lane waits for a call that is still at work on it."""

        def settle(connection: Any) -> None:
            with tpm_lock:  # a copy of the TPM would bring the former state back from the pool, or into it
                self._settle(connection, swap)

        self.link.call(settle, DISK_CALL_SECONDS, lane=LibvirtLane.GUEST, uuid=self.uuid)

    def give_up(self, name: str) -> None:
        """Remove a swap from all its pools; REFUSED if it can still be completed."""

        def remove(connection: Any, swap: DiskSwap) -> None:
            intent = swap.intent()
            domain = self.link.find(connection, self.uuid)
            if intent is not None and swap.is_committed() and not _has_used(domain, swap, intent):
                raise refused("the guest's next start completes this restore")
            self._end(swap, Outcome.ABANDONED)

        for swap in self.unfinished():
            if swap.name == name:
                self.link.call(partial(remove, swap=swap), DISK_CALL_SECONDS, lane=LibvirtLane.GUEST, uuid=self.uuid)

    def carry_out(self, swap: DiskSwap, intent: Intent, domain: Any | None) -> None:
        """Commit and complete a staged swap, inside a call to libvirt."""
        with self._unfinished_on_error():
            swap.commit()
            self._complete(swap, intent, domain)

    def _complete(self, swap: DiskSwap, intent: Intent, domain: Any | None) -> None:
        swap.replace_parts(intent)
        if domain is not None and intent.definition is not None and self.is_own(swap):
            stored = domain.XMLDesc(self.link.libvirt.VIR_DOMAIN_XML_INACTIVE)
            domain.connect().defineXML(_restored_definition(stored, intent.definition, intent.disks))
            self.link.changed(self.uuid)
        swap.remove_obsolete(intent)
        self._end(swap, Outcome.COMPLETED)

    def _settle(self, connection: Any, swap: DiskSwap) -> None:
        with self._unfinished_on_error():
            intent = swap.intent()
            domain = self.link.find(connection, self.uuid)
            if intent is None or not swap.is_committed():
                self._end(swap, Outcome.ABANDONED)
            elif not _has_used(domain, swap, intent):
                swap.finish_commit()
                self._complete(swap, intent, domain)
            elif not swap.has_replaced_any(intent):
                _log.warning("restore.given_up", instance_id=self.uuid, hint="its old disks have been used since")
                self._end(swap, Outcome.ABANDONED)
            else:
                problem = "a restore has replaced only some of the guest's files, and the others have been used since"
                remedy = "restore it again, or keep this mix: purge the rest, which `fleet storage leftovers` lists"
                raise HypervisorError(Fault.UNFINISHED, f"{problem}; {remedy}", by_request=True)

    @contextmanager
    def _unfinished_on_error(self) -> Iterator[None]:
        try:
            yield
        except (OSError, self.link.libvirt.libvirtError) as error:
            problem = f"the restore of the guest's disks cannot be completed yet: {error}"
            raise HypervisorError(Fault.UNFINISHED, problem, transient=True) from error

    def _end(self, swap: DiskSwap, outcome: Outcome) -> None:
        if not self.is_own(swap):
            swap.leave_receipt(outcome)
        swap.remove()

    @property
    def _own_prefix(self) -> str:
        return f"{STAGING_PREFIX}{marker_key(self.storage.node)}-"


def _has_used(domain: Any | None, swap: DiskSwap, intent: Intent) -> bool:
    """`virsh start` knows nothing of swaps. What the guest has written since must not be lost."""
    has_memory = domain is not None and bool(domain.isActive() or domain.hasManagedSaveImage())
    return swap.would_lose_data(intent, has_memory=has_memory)


def _restored_definition(stored_xml: str, wanted_xml: str, disks: Sequence[Disk]) -> str:
    """A restored root disk also decides how the guest boots. The machine type and all other devices stay."""
    kept = ET.fromstring(stored_xml)  # noqa: S314 - libvirt wrote it
    wanted = ET.fromstring(wanted_xml)  # noqa: S314 - fleet wrote it

    volumes = {disk.name: disk.volume for disk in disks_in(wanted)}
    if any(disk.name == ROOT for disk in disks):
        [system] = kept.findall("os")
        [wanted_system] = wanted.findall("os")
        system.attrib = wanted_system.attrib
        kept_parts = [part for part in system if part.tag in _KEPT_IN_OS]
        system[:] = [*kept_parts, *(part for part in wanted_system if part.tag not in _KEPT_IN_OS)]
        put_smm(kept)
        mark_own_firmware(kept)
        metadata_of(kept).update({name: metadata_of(wanted)[name] for name in ("image_sha256", "own_disk")})

    for disk in disks:
        is_missing = element_of(kept, disk.name) is None
        put_disk(kept, disk, volumes[disk.name])
        if is_missing and is_on_sata(element_of(kept, ROOT)):  # the guest may have no driver for virtio
            move_to_sata(kept, disk.name)
        element = element_of(kept, disk.name)
        assert element is not None
        set_volume(element, volumes[disk.name])

    renew_generation_id(kept)
    return ET.tostring(kept, encoding="unicode")

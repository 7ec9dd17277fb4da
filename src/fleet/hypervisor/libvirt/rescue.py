"""The part of the libvirt driver that boots a guest from a temporary disk (ADR 64).

Disks from one image have the same UUIDs and labels, so no boot order keeps a kernel from mounting the wrong root. The
guest's own disks are therefore plugged in only when the serial console shows that the rescue system is up.

| an earlier attempt has left           | the next attempt                 |
|---------------------------------------|----------------------------------|
| files, or a system without own disks  | removes them, and begins anew    |
| a system that has the own root disk   | plugs in the remaining disks     |
"""

import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any, Final

from fleet.hypervisor.images.cache import CachedFiles, ImageCache
from fleet.hypervisor.libvirt import launch
from fleet.hypervisor.libvirt.boot import firmware
from fleet.hypervisor.libvirt.boot.guest_files import write_guest_files
from fleet.hypervisor.libvirt.connection import LibvirtConnection, destroy
from fleet.hypervisor.libvirt.disks import changes as disk_changes
from fleet.hypervisor.libvirt.disks.access import DiskAccess
from fleet.hypervisor.libvirt.guest.console_log import read_log
from fleet.hypervisor.libvirt.host import AARCH64, Host
from fleet.hypervisor.libvirt.power import START_SECONDS
from fleet.hypervisor.libvirt.xml.domain import RESCUE_MARK, GuestFiles, metadata_in
from fleet.hypervisor.libvirt.xml.firmware import UefiFiles
from fleet.hypervisor.libvirt.xml.rescue import rescue_xml
from fleet.model.disks import ROOT
from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.domains.driver_errors import (
    Fault,
    HypervisorError,
    file_errors,
    raise_if_cancelled,
    refused,
    unfit_request,
)
from fleet.model.domains.secure_boot import UNCHECKED_KERNEL
from fleet.model.guest_devices import GuestFirmware
from fleet.model.image import Firmware
from fleet.model.operations.progress import Cancelled, Progress, ProgressReport
from fleet.model.power import power_limits
from fleet.model.power.rescue import Rescue
from fleet.storage.files import is_present
from fleet.storage.guests import GuestStorage
from fleet.storage.home import RESCUE_SEED

BOOT_SECONDS: Final = 600.0
EMULATED_BOOT_SECONDS: Final = 1800.0
POLL_SECONDS: Final = 0.5
READ_BYTES: Final = 1024**2
_UP: Final = "fleet: the rescue system is up"
_USER_DATA: Final = f"""#!/bin/sh
for port in /dev/ttyS0 /dev/ttyAMA0; do
  [ ! -c $port ] || echo "{_UP}" >$port
done
exit 0
"""
_SIGNS: Final = (_UP.encode(), b" login: ")  # an image without cloud-init shows only the second


@dataclass(kw_only=True, eq=False)
class GuestRescue:
    link: LibvirtConnection
    storage: GuestStorage
    access: DiskAccess
    images: ImageCache
    firmware_descriptors: Sequence[Path]
    prepare_start: Callable[[Any], None]

    def is_running(self, uuid: str) -> bool:
        return bool(self.link.on_domain(uuid, _runs_rescue))

    def start(self, spec: DomainSpec, progress: Progress, cancelled: Cancelled) -> None:
        uuid = spec.uuid
        launch.await_earlier(self.link, uuid, progress)
        if not self.link.on_domain(uuid, _has_got_root):
            host = self.link.call(self.link.host, START_SECONDS)
            self.remove(uuid, spec.pool)
            self.access.catch_up(uuid)
            log_offset = read_log(self.storage.home(uuid).folder, -1, 1).next_offset
            self._boot(spec, host, progress, cancelled)
            seconds = EMULATED_BOOT_SECONDS if host.domain_type == "qemu" else BOOT_SECONDS
            self._await_system(uuid, log_offset, seconds, progress, cancelled)
        without_port = self.access.change(uuid, partial(disk_changes.attach, self.link.libvirt, storage=self.storage))
        if without_port:
            raise refused(f"the rescue system has no port for disk {', '.join(without_port)}")

    def remove(self, uuid: str, pool: str) -> None:
        def cut_power(domain: Any) -> None:
            if _runs_rescue(domain):
                destroy(self.link.libvirt, domain)

        self.link.on_domain(uuid, cut_power, self.link.seconds_for(uuid, power_limits.DESTROY))
        self.link.changed(uuid)
        volumes = self.storage.online(uuid, [pool])[pool]
        with file_errors("the disk of the rescue cannot be removed", transient=True):
            volumes.delete_rescue()
            self.storage.home(uuid).delete_rescue()

    def remove_forgotten(self, uuid: str) -> None:
        """A restored or rebuilt ledger may not know of a rescue. Its seed is written first and removed last."""
        definition = self.link.on_domain(uuid, self.link.definition)
        if definition is not None and not definition.is_rescue:
            with suppress(OSError, HypervisorError):  # the guest's start matters more
                if is_present(self.storage.home(uuid).folder / RESCUE_SEED):
                    self.remove(uuid, definition.domain.pool)

    def _boot(self, spec: DomainSpec, host: Host, progress: Progress, cancelled: Cancelled) -> None:
        uuid = spec.uuid
        rescue = Rescue(image=spec.boot.name if spec.boot else "", disk_gb=spec.disk_gb)

        def rewrite(stored_xml: str) -> str:
            return self.access.keep_owners(rescue_xml(stored_xml, host, volume, files, rescue), uuid, spec.pools, host)

        def power_on(connection: Any) -> None:
            domain = self.link.find(connection, uuid)
            if domain is None:
                raise HypervisorError(Fault.NO_SUCH_DOMAIN, f"there is no domain {uuid}")
            if domain.isActive() or domain.hasManagedSaveImage():
                raise refused(f"{spec.name} is running or asleep; stop it first")
            self.prepare_start(domain)
            launch.boot(self.link, domain, rewrite)

        with self.images.holding(spec.boot, progress, cancelled) as image:
            with file_errors("the disk of the rescue cannot be written"):
                files = self._write_files(spec, host, image)
                volumes = self.storage.volumes(uuid, spec.pool)
                volume = volumes.create_rescue(spec.disk_gb, image.disk, progress, cancelled)
            launch.follow(self.link, uuid, power_on, self.link.seconds_for(uuid, power_limits.START), progress)
            self.link.changed(uuid)

    def _write_files(self, spec: DomainSpec, host: Host, image: CachedFiles) -> GuestFiles:
        """The guest's own seed and UEFI variables stay untouched. With Secure Boot, its rescue has that too."""
        home = replace(self.storage.home(spec.uuid), seed_name=RESCUE_SEED)
        files = write_guest_files(home, {}, replace(spec, user_data=_USER_DATA, new_machine_id=False), image)
        secure = spec.virtual_hardware.firmware is GuestFirmware.SECURE
        if secure and image.kernel is not None:
            raise unfit_request(UNCHECKED_KERNEL)
        if not secure and spec.firmware is not Firmware.UEFI and host.arch != AARCH64:
            return files
        uefi = firmware.require_firmware(host, self.firmware_descriptors, secure=secure)
        home.rescue_variables.write_bytes(uefi.template.read_bytes())
        return replace(files, uefi=UefiFiles(uefi.code, home.rescue_variables, is_secure=secure))

    def _await_system(self, uuid: str, offset: int, seconds: float, progress: Progress, cancelled: Cancelled) -> None:
        deadline = time.monotonic() + seconds
        see_console = f"see `fleet instance console {uuid}`"
        output = b""
        while time.monotonic() < deadline:
            part = read_log(self.storage.home(uuid).folder, offset, READ_BYTES)
            offset = part.next_offset
            output = output[-len(_UP) :] + part.content
            if any(sign in output for sign in _SIGNS):
                return
            if not self.is_running(uuid):
                raise unfit_request(f"the rescue system ended while it booted; {see_console}")
            raise_if_cancelled(cancelled)
            progress(ProgressReport("waiting for the rescue system to boot"))
            time.sleep(POLL_SECONDS)
        needs = "its image needs cloud-init, or a login prompt on the serial console"
        raise unfit_request(f"the rescue system was not up within {seconds:g} s; {needs}; {see_console}")


def _runs_rescue(domain: Any) -> bool:
    return RESCUE_MARK in metadata_in(domain.XMLDesc(0))


def _has_got_root(domain: Any) -> bool:
    return _runs_rescue(domain) and disk_changes.is_attached(domain, ROOT)

"""The migrations of a simulated host.

libvirt carries a migration out by itself, so it continues when the worker dies:

| phase    | source            | destination       | if the source dies   | if the destination dies |
|----------|-------------------|-------------------|----------------------|-------------------------|
| copying  | runs              | paused, transient | the copy disappears  | the guest continues     |
| switched | paused, defined   | runs, defined     | both stay defined    | the source undefines it |
"""

from contextlib import suppress
from dataclasses import dataclass, replace

from fleet.hypervisor import hardware_rules
from fleet.hypervisor.contract import MigrationSpec
from fleet.model.domains.domain import DomainState, PauseReason, StopCause
from fleet.model.domains.driver_errors import Fault, HypervisorError, refused
from tests.overlap import hardware
from tests.overlap.guests import Guest
from tests.overlap.host_disks import HostDisks

THROTTLED_POLLS_MAX = 3


@dataclass
class Transfer:
    """libvirt's job for an outgoing migration."""

    destination: "HostMigrations"
    original: Guest
    copy: Guest
    copied: list  # the disks that the two hosts do not share
    has_switched: bool = False


class HostMigrations(HostDisks):
    """A base of `Host`."""

    def advance_transfer(self, uuid: str) -> None:
        transfer = self.transfers[uuid]
        destination = transfer.destination
        if transfer.has_switched:
            del self.transfers[uuid]
            if transfer.original.is_active:  # otherwise this host has lost its power in between
                del self.guests[uuid]
        elif transfer.original.is_active and transfer.copy.is_active and uuid in destination.folders:
            transfer.has_switched = True
            for disk in transfer.copied:
                destination.put_file(uuid, disk, self.file(uuid, disk))
            transfer.copy.is_defined = True
            transfer.copy.state = transfer.original.state
            transfer.copy.paused_by = PauseReason.USER  # libvirt's reason for a guest that arrives paused
            if transfer.original.state is DomainState.RUNNING:
                transfer.original.paused_by = None
            transfer.original.state = DomainState.PAUSED
            if transfer.copy.state is DomainState.RUNNING:
                destination.write(uuid)
        else:
            self._abort_transfer(uuid)

    def receive(self, spec, progress=None, *, shared_pools=frozenset()):
        if spec.uuid in self.guests:
            raise HypervisorError(Fault.DOMAIN_DIFFERS, f"a domain {spec.uuid} is on this node already")
        self.require_online(*spec.pools)
        for pool in spec.pools:
            names = [disk.name for disk in spec.disks if disk.pool == pool and disk.name not in spec.unconfirmed_disks]
            self.pools[pool].mark_receiving(spec.uuid, names, shared=pool in shared_pools)
        for pool in set(spec.pools) - shared_pools:
            folder = self.pools[pool].folder(spec.uuid)
            self.pools[pool].clear_disks(spec.uuid)
            folder.own_disk = spec.own_disk
        for disk in spec.disks:
            if disk.pool not in shared_pools:
                self.write_blank(spec.uuid, disk)
        return []

    def migrate(self, spec: MigrationSpec):
        uuid = spec.uuid
        has_begun = False
        throttled_polls = 0
        failure = None
        while uuid in self.guests:
            if failure is None and spec.cancelled():
                failure = HypervisorError(Fault.CANCELLED, "cancelled")
            if failure is None and self._is_throttling(uuid) and not spec.allowed_pause():
                throttled_polls += 1
                if throttled_polls == THROTTLED_POLLS_MAX:
                    failure = refused("the guest changes its memory faster than it is copied")
            elif uuid in self.transfers:
                if failure is None or self.transfers[uuid].has_switched:
                    self.advance_transfer(uuid)
                else:
                    self._abort_transfer(uuid)
            elif failure is None and not has_begun:
                has_begun = True
                with suppress(HypervisorError):  # the next round finds no job
                    self._begin_transfer(spec)
            elif uuid in self.guests:
                if not spec.running and self.guests[uuid].state is DomainState.PAUSED:
                    self.halt(uuid, StopCause.FORCED)
                raise failure or refused("the migration failed")
            self.poll("migrating")

    def release_hold(self, uuid):
        if uuid in self.guests and self.guests[uuid].awaits_release:
            self.guests[uuid].awaits_release = False
            self.resume(uuid)

    def _is_throttling(self, uuid: str) -> bool:
        transfer = self.transfers.get(uuid)
        return transfer is not None and transfer.original.is_busy and transfer.original.state is DomainState.RUNNING

    def _begin_transfer(self, spec: MigrationSpec) -> None:
        destination = self.peers[spec.endpoint.uri]
        original = self._existing(spec.uuid)
        transfers = [transfer for host in self.peers.values() for transfer in host.transfers.values()]
        if original.is_active and any(
            transfer.copy is original and not transfer.has_switched for transfer in transfers
        ):
            raise refused("the domain is still arriving")
        arriving = hardware_rules.hardware_on_arrival(original.describe(), spec, is_saved=original.is_saved)
        hardware.require_present(destination.offer, arriving)
        self.require_online(*original.spec.pools)
        for pool in original.spec.pools:
            self.pools[pool].mark_sending(spec.uuid, destination.name, shared=pool in spec.shared_pools)
        if original.detached:
            raise refused("the running guest lacks a disk that may hold data")
        if original.state is DomainState.CRASHED:
            if spec.running:
                raise refused("the guest's kernel has just panicked")
            self.halt(spec.uuid, StopCause.FORCED)
        if not original.is_active:
            if spec.running or self.disk(spec.uuid) is None:
                raise refused("the guest has just stopped")
            self._require_lock(spec.uuid)
            original.state = DomainState.PAUSED
            original.paused_by = PauseReason.USER
            original.stopped_by = None
            original.is_carrier = True
        present = destination.guests.get(spec.uuid)
        if not destination.is_on or destination.disk(spec.uuid) is None or (present and present.is_active):
            raise refused("the destination does not take the guest")
        if destination.pools[original.spec.pool].folder(spec.uuid).own_disk != original.spec.own_disk:
            raise refused("the destination has prepared another kind of disk")
        for disk in original.spec.disks:
            target = destination.file(spec.uuid, disk)
            if target is None or target.size_gb != self.file(spec.uuid, disk).size_gb:
                raise refused("the source and the target of the copy have different sizes")
        copy = replace(original, state=DomainState.PAUSED, paused_by=None, is_defined=present is not None)
        copy.spec = replace(copy.spec, hardware=arriving)
        copy.awaits_release = original.describe().paused_by is PauseReason.IO_ERROR
        destination.guests[spec.uuid] = copy
        copied = [disk for disk in original.spec.disks if disk.pool not in spec.shared_pools]
        for disk in copied:
            partial = replace(self.file(spec.uuid, disk), history=(self._entry("partial"),))
            destination.put_file(spec.uuid, disk, partial)
        self.transfers[spec.uuid] = Transfer(destination, original, copy, copied)

    def _abort_transfer(self, uuid: str) -> None:
        transfer = self.transfers.pop(uuid)
        if transfer.destination.guests.get(uuid) is transfer.copy:
            transfer.destination.halt(uuid, StopCause.FORCED)

"""A domain of a simulated host."""

from dataclasses import dataclass, replace
from typing import ClassVar, NamedTuple

from fleet.model.domains.domain import Domain, DomainState, PauseReason, StopCause
from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.hardware.hardware import NO_HARDWARE, Assignment
from fleet.model.power.rescue import Rescue


class Shape(NamedTuple):
    cpus: int
    memory_mb: int


@dataclass(kw_only=True)
class Guest:
    """A domain in libvirt."""

    spec: DomainSpec  # counts only as its metadata, of which `disk_gb` is a part
    live: Shape  # of its process or its saved memory; without either, the same as `defined`
    defined: Shape
    state: DomainState = DomainState.SHUT_OFF
    stopped_by: StopCause | None = StopCause.HOST
    paused_by: PauseReason | None = None  # counts only while it is paused
    is_defined: bool = True  # False: it disappears when it stops
    owned: bool = True
    adopted: bool = False
    saved_spec: DomainSpec | None = None  # the definition in its saved memory, which a restore brings back
    is_carrier: bool = False  # its process exists only for the move of a stopped guest
    awaits_release: bool = False  # a full pool had paused it before its migration
    detached: frozenset[str] = frozenset()  # the data disks that its process lacks
    asked_for: frozenset[str] = frozenset()  # those that it was asked to release
    holds_disks: bool = False  # it does not react to that yet
    mirror_key: str | None = None  # of the attempt that moves one of its disks
    has_free_port: bool = True
    rescue: Rescue | None = None  # the latest
    is_in_rescue: bool = False
    cdroms: tuple[str, ...] | None = None  # the names in the drives of its process or its next boot; None: no drives
    has_tpm: bool = False  # the device
    starts: int = 0
    networks_revision: int = 0
    is_busy: bool = False  # it changes its memory faster than a migration copies it
    ignores_shutdown: ClassVar[bool] = False  # a test sets it for all guests

    @property
    def used_hardware(self) -> Assignment:
        return NO_HARDWARE if self.is_carrier else self.spec.hardware

    @property
    def is_active(self) -> bool:
        return self.state is not DomainState.SHUT_OFF

    @property
    def is_saved(self) -> bool:
        return self.stopped_by is StopCause.SAVED

    def disk_named(self, name: str):
        return next((disk for disk in self.spec.disks if disk.name == name), None)

    def define(self, disk) -> None:
        disks = {present.name: present for present in self.spec.disks} | {disk.name: disk}
        root, *data_disks = disks.values()
        self.spec = replace(self.spec, disk_gb=root.size_gb, pool=root.pool, data_disks=tuple(data_disks))

    def release_disks(self) -> None:
        self.holds_disks = False
        self.detached |= self.asked_for
        self.asked_for = frozenset()

    def describe(self) -> Domain:
        return Domain(
            uuid=self.spec.uuid,
            name=self.spec.name,
            state=self.state,
            vcpus=min(self.live.cpus, self.defined.cpus),
            memory_mb=self.live.memory_mb,
            disk_gb=self.spec.disk_gb,
            owned=self.owned,
            pool=self.spec.pool,
            data_disks=self.spec.data_disks,
            detached_disks=tuple(sorted(self.detached)) if self.is_active else (),
            has_free_port=self.has_free_port,
            disk_occupied_mb=0,
            stopped_by=self.stopped_by,
            is_defined=self.is_defined if self.state is DomainState.PAUSED else None,
            paused_by=self.paused_by if self.state is DomainState.PAUSED else None,
            adopted=self.adopted,
            hypervisor_name=self.spec.name,
            request={**self.spec.request, "namespace": self.spec.namespace},
            revision=self.spec.revision,
            protected=self.spec.protected,
            protected_by=self.spec.protected_by,
            disk_ids=self.spec.disk_ids,
            hardware=self.spec.hardware,
            rescue=self.rescue if self.is_in_rescue else None,
        )

"""The contract of a hypervisor driver.

Every verb may be repeated: a worker that died after a step, or a job that came twice, calls it again with the same
uuid and nothing happens twice. Which states hold vCPUs and memory is written in `fleet.model.domain`. Errors say
whether trying again may help.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any, Protocol

from fleet.model.domain import Domain, MigrationEndpoint
from fleet.model.errors import FleetError
from fleet.model.image import Image


class Fault(StrEnum):
    """Why a driver could not do what it was asked."""

    UNREACHABLE = "unreachable"
    TIMED_OUT = "timed_out"
    REFUSED = "refused"
    NO_SUCH_DOMAIN = "no_such_domain"
    DOMAIN_DIFFERS = "domain_differs"
    STATE_UNREADABLE = "state_unreadable"
    CANCELLED = "cancelled"


_TRANSIENT = frozenset({Fault.UNREACHABLE, Fault.TIMED_OUT})


class HypervisorError(FleetError):
    """The driver failed; whether the effect took place is unknown unless the fault excludes it."""

    code = "hypervisor_failed"

    def __init__(self, fault: Fault, detail: str, *, transient: bool | None = None) -> None:
        """Keep the fault; without `transient` the fault itself says whether trying again may help."""
        self.fault = fault
        self.transient = fault in _TRANSIENT if transient is None else transient
        super().__init__(detail, fault=str(fault), transient=self.transient)


@dataclass(frozen=True, slots=True, kw_only=True)
class DomainSpec:
    """What a domain is made from. `uuid` is the instance's, so that a repeated create finds its own work.

    `gpu_uuids` are the cards or slices of cards that it gets: exactly those, whatever else is free. On a node that
    only counts its GPUs they are not named, and it gets `gpus` of them (slices of `gpu_profile`, when that is given).
    `gpu_addresses` are the PCI addresses of whole cards, by uuid.

    `boot` is the registered image; None: an empty disk. `networks` are names of the node's networks; none: its first.
    `machine` is the versioned machine type of an earlier definition; empty: the hypervisor's newest.
    `request` is kept with the domain, so that the ledger can be rebuilt from it.
    """

    uuid: str
    name: str
    cpus: int
    memory_mb: int
    disk_gb: int
    image: str = ""
    gpus: int = 0
    gpu_profile: str = ""
    gpu_uuids: tuple[str, ...] = ()
    gpu_addresses: Mapping[str, str] = field(default_factory=dict)
    namespace: str = ""
    boot: Image | None = None
    ssh_keys: tuple[str, ...] = ()
    user_data: str = ""
    networks: tuple[str, ...] = ()
    machine: str = ""
    cpu_model: str = "host-model"
    request: Mapping[str, Any] = field(default_factory=dict)


@dataclass(frozen=True, slots=True, kw_only=True)
class GuestInfo:
    """What a node says of one guest, for its users. `ports` are forwarded ones: `{"22": "127.0.0.1:40001"}`."""

    machine: str = ""
    addresses: tuple[str, ...] = ()
    ports: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class ConsolePart:
    """Part of a guest's console log. `next_offset` is where to go on; it grows for as long as the domain exists."""

    content: bytes
    next_offset: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Abilities:
    """What a hypervisor offers to guests: its networks, the default one first, machine types and CPU models.

    `landing` None: no guest can migrate from or to it; `no_migration` says why.
    """

    version: str
    networks: tuple[str, ...] = ()
    machines: tuple[str, ...] = ()
    cpu_models: tuple[str, ...] = ()
    landing: MigrationEndpoint | None = None
    no_migration: str = ""


Progress = Callable[[str], None]
"""Gets a short line for people about how far a long step is."""


def no_progress(_text: str) -> None:
    """Do nothing with it."""


def never() -> bool:
    """Return False: it is not cancelled."""
    return False


class Hypervisor(Protocol):
    """One node's hypervisor."""

    def domains(self) -> Sequence[Domain]:
        """All domains in every state, also those the product does not own."""

    def domain_set(self) -> frozenset[str]:
        """Which domains exist in which state; a change is worth a new sample."""

    def max_vcpus(self) -> int | None:
        """The most vCPUs one domain may have; None when the hypervisor does not say."""

    def abilities(self) -> Abilities | None:
        """What it offers to guests; None: it makes no real ones, so images and networks mean nothing to it."""

    def watch(self, changed: Callable[[], None]) -> bool:
        """Call `changed`, in any thread, whenever a domain has changed. False: there are no events, look instead."""

    def create(self, spec: DomainSpec, progress: Progress = no_progress) -> None:
        """Make the domain and start it. One that exists with the same amounts is left as it is, in its state."""

    def start(self, uuid: str) -> None:
        """Start the domain; a running one stays running."""

    def stop(self, uuid: str, *, force: bool = False) -> None:
        """Stop the domain: the guest is asked first, unless `force`. One that is stopped, or gone, is left as it is."""

    def reboot(self, uuid: str) -> None:
        """Restart the guest; REFUSED when the domain does not run."""

    def adopt(self, uuid: str, name: str, namespace: str) -> None:
        """Mark a foreign domain as fleet's without interrupting its guest. An owned one stays as it is."""

    def delete_adopted_disks(self, uuid: str) -> Mapping[str, str]:
        """Stop an adopted domain and delete its disks. Return the disks that stay, each with the reason."""

    def delete(self, uuid: str, *, keep_disks: bool = False) -> None:
        """Remove the domain and the disks that fleet made; one that does not exist is already removed."""

    def receive(self, spec: DomainSpec, progress: Progress = no_progress, *, shared: bool = False) -> None:
        """Make ready for a domain that another node's `migrate` will send: its image and its files.

        `shared`, here and in `migrate`: both nodes use the same storage, so no disk is copied. REFUSED if untrue.
        """

    def has_own_copy(self, uuid: str) -> bool:
        """Whether a migration proved that the domain's files here are not those of its other node."""

    def migrate(
        self,
        uuid: str,
        landing: MigrationEndpoint,
        *,
        running: bool = True,
        shared: bool = False,
        progress: Progress = no_progress,
        cancelled: Callable[[], bool] = never,
    ) -> None:
        """Move the domain to another node, which made ready for it; `running`: its guest runs on meanwhile.

        A domain that is not here has gone: the other node knows whether it arrived. After an error that is not
        transient it is here, as it was. One that is stopped arrives paused, and has to be stopped there.
        """

    def guest(self, uuid: str) -> GuestInfo:
        """What a user may want to know of the domain, and nothing of one that does not exist.

        Addresses appear while the guest boots; forwarded ports are others after each start.
        """

    def console(self, uuid: str, offset: int, limit: int) -> ConsolePart:
        """At most `limit` bytes of the console's log from `offset` on; a negative one counts from the end.

        The log keeps about 8 MiB. Of a part that is dropped, the oldest text that is left is returned.
        """

    def keep_console(self, uuid: str, part: ConsolePart) -> None:
        """Put what the guest wrote on the node that it came from before its log here."""


def domain_set_of(domains: Iterable[Domain]) -> frozenset[str]:
    """The value of `domain_set` for these domains."""
    return frozenset(f"{domain.uuid} {domain.state}{' adopted' if domain.adopted else ''}" for domain in domains)

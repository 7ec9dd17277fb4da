"""Domains: what a hypervisor runs, and the written rule of which of them hold a node's vCPUs and memory.

The rule: **a domain holds its vCPUs and its memory for as long as its process exists.** Running, paused, crashed with
its process kept, shutting down and moving in hold both, because each may use them again at any moment without asking;
so does a state the hypervisor cannot name. A domain that is shut off has no process and holds neither; a template, or
any other definition that never runs, is shut off. Disks are apart: they occupy space in every state.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any, Final

WITHOUT_PAGE_REPORTING: Final = "guests_without_page_reporting"
"""The sample's list of own domains, by uuid and name, that keep what their guests once touched."""
GUESTS_LISTED_MAX: Final = 100


class DomainState(StrEnum):
    """The state of a domain as the hypervisor tells it."""

    RUNNING = "running"
    PAUSED = "paused"
    CRASHED = "crashed"
    MIGRATING_IN = "migrating_in"
    SHUTTING_DOWN = "shutting_down"
    SHUT_OFF = "shut_off"
    UNKNOWN = "unknown"

    @property
    def holds_capacity(self) -> bool:
        """Whether a domain in this state holds vCPUs and memory: the rule of this module."""
        return self is not DomainState.SHUT_OFF


class StopCause(StrEnum):
    """Why a domain is shut off, as far as the hypervisor knows."""

    GUEST = "guest"
    """The guest powered itself off, also when it was asked to."""
    FORCED = "forced"
    CRASHED = "crashed"
    HOST = "host"
    """The host was restarted, or the domain has never run: it was not stopped on purpose."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Domain:
    """One domain of a node. `owned` is false for what the product did not make.

    `memory_mb` is the balloon allocation, `disk_gb` what was asked for, `disk_occupied_mb` what its disks take of the
    file system now, `rss_kb` the memory that its process holds; None is unknown. `gpu_uuids` are the cards, or slices
    of cards, that it was given. `free_page_reporting` False: it keeps what its guest once touched.

    `name` is the instance's for an owned domain; `hypervisor_name` is what virsh shows. `request` and `image_sha256`
    are what the domain remembers for a rebuild of the ledger. `pci_addresses` are the host's devices that it has.
    """

    uuid: str
    name: str
    state: DomainState
    vcpus: int
    memory_mb: int
    disk_gb: int
    owned: bool
    disk_occupied_mb: int | None = None
    gpu_uuids: tuple[str, ...] = ()
    rss_kb: int | None = None
    free_page_reporting: bool | None = None
    stopped_by: StopCause | None = None
    adopted: bool = False
    hypervisor_name: str = field(default="", compare=False)
    request: Mapping[str, Any] = field(default_factory=dict, compare=False)
    image_sha256: str = field(default="", compare=False)
    pci_addresses: tuple[str, ...] = ()

    @classmethod
    def from_json(cls, entry: Mapping[str, Any]) -> Domain:
        """Return the domain whose fields were written as JSON."""
        lists = {name: tuple(entry.get(name, ())) for name in ("gpu_uuids", "pci_addresses")}
        return cls(**{**entry, **lists, "state": DomainState(entry["state"])})


@dataclass(frozen=True, slots=True, kw_only=True)
class DomainSums:
    """What a node's domains hold, by the rule above; foreign is what the product does not own."""

    vcpus: int
    memory_mb: int
    foreign_vcpus: int
    foreign_memory_mb: int
    own_disk_occupied_mb: int | None
    total: int
    active: int
    by_state: dict[DomainState, int]
    rss_kb: int = 0
    without_page_reporting: tuple[Domain, ...] = ()


def sum_domains(domains: Iterable[Domain]) -> DomainSums:
    """Add up a node's domains. One owned disk of unknown size makes the occupied disk unknown, not smaller."""
    known = list(domains)
    own = [domain for domain in known if domain.owned]
    own_active = [domain for domain in own if domain.state.holds_capacity]
    foreign = [domain for domain in known if not domain.owned and domain.state.holds_capacity]
    occupied = [domain.disk_occupied_mb for domain in own if domain.disk_occupied_mb is not None]
    states = Counter(domain.state for domain in known)
    return DomainSums(
        vcpus=sum(domain.vcpus for domain in own_active),
        memory_mb=sum(domain.memory_mb for domain in own_active),
        foreign_vcpus=sum(domain.vcpus for domain in foreign),
        foreign_memory_mb=sum(domain.memory_mb for domain in foreign),
        own_disk_occupied_mb=sum(occupied) if len(occupied) == len(own) else None,
        total=len(own),
        active=len(own_active),
        by_state={state: states[state] for state in DomainState},
        rss_kb=sum(domain.rss_kb or 0 for domain in own_active),
        without_page_reporting=tuple(domain for domain in own if domain.free_page_reporting is False),
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class MigrationEndpoint:
    """Where the hypervisor of another node sends a guest to.

    `guests` and `images` are the folders there; `networks` are kind and source by name, the default one first.
    """

    uri: str
    guests: str = ""
    images: str = ""
    networks: Mapping[str, tuple[str, str]] = field(default_factory=dict)

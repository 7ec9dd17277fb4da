"""What a node's hypervisor can do, as its worker reports it."""

from dataclasses import dataclass

from fleet.model.domains.domain import MigrationEndpoint


@dataclass(frozen=True, slots=True, kw_only=True)
class Abilities:
    version: str
    networks: tuple[str, ...] = ()  # the default network comes first
    user_networks: tuple[str, ...] = ()
    closed_networks: tuple[str, ...] = ()
    unfilterable_networks: tuple[str, ...] = ()  # as in `Offer`
    absent_default: tuple[str, ...] = ()  # the default network, while it is down
    same_bridge: tuple[str, ...] = ()  # as in `Offer`
    machines: tuple[str, ...] = ()
    cpu_models: tuple[str, ...] = ()
    features: tuple[str, ...] = ()  # values of `Feature`
    cpu_features: tuple[str, ...] = ()  # empty: unknown
    emulated: bool = False  # it has no KVM
    uefi_code: str = ""  # the path of its UEFI firmware, if it has one
    secure_code: str = ""  # likewise, with Secure Boot
    landing: MigrationEndpoint | None = None  # None: guests cannot migrate from or to this node
    no_migration: str = ""  # the reason for that

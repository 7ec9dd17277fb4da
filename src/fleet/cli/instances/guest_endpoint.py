"""Where a guest's SSH port is."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from fleet.client.addresses import addresses_of
from fleet.model.guest_address import split_endpoint, valid_addresses

NAT_PREFIX: Final = "192.168.122."  # of libvirt's network `default`


@dataclass(frozen=True, slots=True)
class GuestEndpoint:
    address: str
    forwarded_port: str | None = None  # with it, the address is one of the node

    @property
    def is_behind_nat(self) -> bool:
        return self.forwarded_port is None and self.address.startswith(NAT_PREFIX)

    def __str__(self) -> str:
        if self.forwarded_port is None:
            return self.address
        host = f"[{self.address}]" if ":" in self.address else self.address
        return f"{host}:{self.forwarded_port}"


def endpoint_of(instance: Mapping[str, Any]) -> GuestEndpoint | None:
    """Prefer what the guest cannot choose: the address that fleet gave it, then a port that its node forwards.

    Each text is checked here, because it becomes an argument of ssh.
    """
    given = addresses_of(instance["interfaces"])
    if given:
        return GuestEndpoint(given[0])
    forwarded = split_endpoint(instance["ports"].get("22", ""))
    if forwarded:
        return GuestEndpoint(*forwarded)
    reported = valid_addresses(instance["addresses"])
    return GuestEndpoint(reported[0]) if reported else None

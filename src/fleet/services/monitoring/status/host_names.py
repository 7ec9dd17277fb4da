"""Servers of MariaDB and Redis are known by address, and an operator knows hosts by name. FENCE_FILE links the two."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final, Self

from fleet.ledger.db.replication import host_of
from fleet.model.fencing.fence_devices import FenceDevice

_SERVERS: Final = ("mariadb", "redis")


@dataclass(frozen=True, slots=True)
class HostNames:
    by_host: Mapping[str, str]

    @classmethod
    def of(cls, devices: Mapping[str, FenceDevice]) -> Self:
        return cls(
            {
                host: node
                for node, device in devices.items()
                for server, host in device.runs.items()
                if server in _SERVERS and host != node
            }
        )

    def host(self, host: str) -> str:
        """Return, for example, `192.0.2.12 (hv2)`."""
        return host + self._remark(host)

    def server(self, address: str) -> str:
        """Return, for example, `192.0.2.12:3306 (hv2)`."""
        return address + self._remark(host_of(address))

    def _remark(self, host: str) -> str:
        name = self.by_host.get(host.strip("[]"))
        return f" ({name})" if name else ""


NO_NAMES: Final = HostNames({})

"""Two hosts with real QEMU, and a guest to migrate between them."""

from __future__ import annotations

import urllib.request
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from fleet.hypervisor.libvirt.driver import LibvirtHypervisor
from fleet.model.domains.domain import DomainState, MigrationEndpoint
from fleet.model.domains.domain_spec import DomainSpec
from tests.hypervisor.conftest import LibvirtHost
from tests.hypervisor.libvirt_driver import load_binding, open_driver
from tests.hypervisor.single_guest import ADDRESS
from tests.servers import wait_until

SECONDS_MAX = 120
UUID = "8d1c7b1e-0000-4000-8000-000000000003"
GUEST = DomainSpec(uuid=UUID, name="web", cpus=1, memory_mb=96, disk_gb=1)


@dataclass(frozen=True)
class Node:
    host: LibvirtHost
    driver: LibvirtHypervisor
    folder: Path

    @property
    def endpoint(self) -> MigrationEndpoint:
        abilities = self.driver.abilities()
        assert abilities is not None
        assert abilities.landing is not None
        return abilities.landing

    def states(self) -> dict[str, DomainState]:
        return {domain.uuid: domain.state for domain in self.driver.domains()}

    def files(self) -> list[str]:
        return sorted(path.name for path in (self.folder / "guests").rglob("*"))


@pytest.fixture
def nodes(host_packages: Path, hosts_folder: Path) -> Iterator[list[Node]]:
    load_binding(host_packages)
    made = []
    for name in ("host-a", "host-b"):
        folder = hosts_folder / f"{name}-files"
        folder.mkdir()
        host = LibvirtHost(host_packages, hosts_folder / name)
        made.append(Node(host, open_driver(host.uri, folder, migration_uri=host.uri), folder))
    yield made
    for node in made:
        node.host.stop()


def wait_until_it_serves(driver: LibvirtHypervisor) -> None:
    """Earlier in its boot, the guest may have its address already and refuse a connection."""
    wait_until(lambda: ADDRESS in driver.console(UUID, 0, 100_000).content, seconds=SECONDS_MAX, what="the boot")


def page_of(driver: LibvirtHypervisor) -> str:
    with urllib.request.urlopen(f"http://{driver.guest(UUID).ports['80']}/", timeout=SECONDS_MAX) as page:
        return str(page.read().decode())

"""Which hypervisor driver serves a node. Worker and measuring ask here, so that both speak of the same domains."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable, Mapping
from functools import cache
from pathlib import Path
from typing import Final

from fleet.config import ConfigError, ConfigProblem, Settings
from fleet.hypervisor.contract import Hypervisor, HypervisorError
from fleet.hypervisor.image_cache import ImageCache
from fleet.hypervisor.libvirt_driver import LibvirtHypervisor
from fleet.hypervisor.simulated import MAX_VCPUS, simulated_hypervisor
from fleet.measure import SimulatedNode
from fleet.model.network import parse_networks

SIMULATED: Final = "simulated"
LIBVIRT: Final = "libvirt"
FOLDER: Final = "simulated-domains"
IMAGES_FOLDER: Final = "image-cache"


class SimulatedDrivers:
    """Drivers of simulated nodes, made when first asked for. Their domains are remembered under `folder`.

    `described` holds the nodes of a simulated-nodes file, with their faults; `real_node` names the one that is a real
    machine, whose disks are measured and so must not be counted by the driver as well.
    """

    def __init__(self, folder: Path, *, described: Iterable[SimulatedNode] = (), real_node: str = "") -> None:
        self._folder = folder
        self._described: Mapping[str, SimulatedNode] = {node.name: node for node in described}
        self._real_node = real_node
        self._known: dict[str, Hypervisor] = {}
        self._guard = threading.Lock()

    def __call__(self, node: str) -> Hypervisor:
        """The driver of the node with this name."""
        with self._guard:
            if node not in self._known:
                self._known[node] = self._make(node)
            return self._known[node]

    def _make(self, node: str) -> Hypervisor:
        described = self._described.get(node)
        return simulated_hypervisor(
            self._folder,
            node,
            max_vcpus=described.vcpus_max if described else MAX_VCPUS,
            faults=described.faults if described else None,
            occupies_disk=node != self._real_node,
        )


def drivers_of(settings: Settings, described: Iterable[SimulatedNode] = ()) -> Callable[[str], Hypervisor]:
    """The drivers of the machine that `settings` describe. libvirt may be away for now, but not too old.

    Raises:
        ConfigError: the backend has no driver, or this machine lacks what the driver needs.
    """
    if settings.node_backend == SIMULATED:
        return simulated_drivers(settings, described)
    if settings.node_backend != LIBVIRT:
        reason = (
            f"{settings.node_backend!r} has no driver: fleet places instances on such a node, and another tool makes "
            f"them; the daemons accept {LIBVIRT} and {SIMULATED}"
        )
        raise ConfigError([ConfigProblem(key="NODE_BACKEND", where=settings.origin("NODE_BACKEND"), reason=reason)])
    try:
        driver = _libvirt_driver(
            uri=settings.libvirt_uri,
            migration_uri=settings.node_migration_uri or f"qemu+tls://{settings.node_name}/system",
            shares_folder=bool(settings.node_storage),
            instances=settings.instances_path,
            blobs=settings.blobs_path,
            networks=settings.node_networks,
            api_url=settings.api_url,
            token_file=settings.node_token_file,
            reservation_bytes=int(settings.node_disk_reservation_gb * 1024**3),
        )
        driver.abilities()
    except HypervisorError as error:
        if not error.transient:
            where = settings.origin("NODE_BACKEND")
            raise ConfigError([ConfigProblem(key="NODE_BACKEND", where=where, reason=error.detail)]) from error
    return lambda _node: driver


@cache
def _libvirt_driver(
    *,
    uri: str,
    migration_uri: str,
    shares_folder: bool,
    instances: str,
    blobs: str,
    networks: str,
    api_url: str,
    token_file: str,
    reservation_bytes: int,
) -> LibvirtHypervisor:
    """The one driver, and so the one connection, of this process."""
    images = ImageCache(
        Path(blobs) / IMAGES_FOLDER,
        api_url=api_url,
        token=lambda: Path(token_file).read_text(encoding="utf-8").strip() if token_file else "",
        reservation_bytes=reservation_bytes,
    )
    return LibvirtHypervisor(
        uri,
        folder=Path(instances),
        networks=parse_networks(networks),
        images=images,
        migration_uri=migration_uri,
        shares_folder=shares_folder,
    )


def simulated_drivers(settings: Settings, described: Iterable[SimulatedNode] = ()) -> SimulatedDrivers:
    """The drivers of simulated nodes, whatever this machine's own backend is."""
    folder = Path(settings.instances_path) / FOLDER
    return SimulatedDrivers(folder, described=described, real_node=settings.node_name)

"""Mixed creates on shared storage, plain and as fleet's own clients send them, beside plain creates on local disks.

Each variant has 1,000 nodes and an API of its own. The clients' requests meet a fleet as in production: libvirt nodes,
a registered image, and a hard claim for each namespace.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import ExitStack, closing
from dataclasses import asdict, replace
from typing import Any

from fleet.client import Client
from fleet.ledger.capacity import cluster
from fleet.ledger.nodes import node_registry
from fleet.ledger.records.control_plane import cluster_config
from fleet.model.access.actor import FLEET
from fleet.model.base.units import GIB
from fleet.model.nodes.abilities import Abilities
from fleet.model.nodes.features import Feature
from fleet.model.storage.storage_pools import PoolSample, resource_name
from fleet.storage.formats.empty_qcow2 import write_empty_qcow2
from tests.benchmarks.create_comparison import NAMESPACES, TENANTS, Measured, Variant, in_turns, start, variant_of
from tests.benchmarks.creates import CLIENTS, Pace
from tests.benchmarks.figures import Figure
from tests.benchmarks.load import Bodies, mixed
from tests.benchmarks.node_sample import METRICS
from tests.benchmarks.stage import Stage, stage
from tests.servers import MariaDBServer

LOCAL = "local disks"
SHARED = "shared storage"
FROM_PYTHON = "shared storage, from the Python client"
FROM_TOOLS = "shared storage, from Terraform and Ansible"
IN_POOL = "root disk in a shared pool, from the Python client"
ON_RBD = "an RBD pool"
NODES = 1000
STORAGE_GB = NODES * METRICS["disk_total_gb"]
ON_STORAGE = {**METRICS, "storage": "nfs", "disk_total_gb": STORAGE_GB, "disk_free_gb": STORAGE_GB}
IMAGE = "debian"
POOL = "bulk"
RBD_POOL = PoolSample(
    storage="ceph", total_gb=STORAGE_GB, free_gb=STORAGE_GB, foreign_gb=0, identity="fsid/1/benchmark", devices="ff"
)
SSH_KEY = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8g me@host"


def beside_local_disks(server: MariaDBServer, pace: Pace) -> list[Figure]:
    with ExitStack() as stack:
        variants = {
            LOCAL: _plain(stack, server, METRICS),
            SHARED: _plain(stack, server, ON_STORAGE),
            FROM_PYTHON: _as_in_production(stack, server, from_python),
        }
        measured = in_turns(server, variants, CLIENTS, pace)
    figures = [figure for pair in measured.values() for figure in pair]
    figures.append(cost_ratio(measured, SHARED, LOCAL, at_most=1.25))
    figures.append(cost_ratio(measured, FROM_PYTHON, LOCAL, at_most=1.5))
    return figures


def other_requests(server: MariaDBServer, pace: Pace) -> list[Figure]:
    with ExitStack() as stack:
        variants = {
            LOCAL: _plain(stack, server, METRICS),
            FROM_TOOLS: _as_in_production(stack, server, from_tools),
            IN_POOL: _as_in_production(stack, server, in_pool, with_pool=True),
        }
        measured = in_turns(server, variants, CLIENTS, pace)
    figures = [figure for pair in measured.values() for figure in pair]
    return [*figures, cost_ratio(measured, FROM_TOOLS, LOCAL), cost_ratio(measured, IN_POOL, LOCAL)]


def on_rbd(server: MariaDBServer, pace: Pace) -> list[Figure]:
    with ExitStack() as stack:
        built = stack.enter_context(stage(server))
        built.pools[POOL] = RBD_POOL
        cluster_config.store(built.database, "NEW_DISKS_POOL", POOL, by=FLEET)
        variants = {
            LOCAL: _plain(stack, server, METRICS),
            ON_RBD: replace(start(stack, built, NODES, tenants=TENANTS), bodies=mixed),
        }
        measured = in_turns(server, variants, CLIENTS, pace)
    figures = [figure for pair in measured.values() for figure in pair]
    return [*figures, cost_ratio(measured, ON_RBD, LOCAL, at_most=1.3)]


def from_python(client: int, nth: int) -> dict[str, Any]:
    return {**mixed(client, nth), "name": f"web-{client}-{nth}", "image": IMAGE, "ssh_keys": [SSH_KEY]}


def from_tools(client: int, nth: int) -> dict[str, Any]:
    """Both tools ask for a unique name. Ansible, here every other client, also names its namespace and placement."""
    body = {**from_python(client, nth), "unique_name": True}
    if client % 2 == 1:
        body |= {"namespace": TENANTS[client % NAMESPACES], "tags": {}, "placement": {"node": None, "labels": {}}}
    return body


def in_pool(client: int, nth: int) -> dict[str, Any]:
    return {**from_python(client, nth), "pool": POOL}


def _plain(stack: ExitStack, server: MariaDBServer, metrics: Mapping[str, Any]) -> Variant:
    built = stack.enter_context(stage(server))
    built.metrics = metrics
    return replace(start(stack, built, NODES, tenants=TENANTS), bodies=mixed)


def _as_in_production(stack: ExitStack, server: MariaDBServer, bodies: Bodies, *, with_pool: bool = False) -> Variant:
    built = stack.enter_context(stage(server))
    cluster_config.store(built.database, "CLAIM_ENFORCEMENT", "hard", by=FLEET)
    built.metrics = {**ON_STORAGE, "blobs_free_gb": 500}
    if with_pool:
        built.pools[POOL] = RBD_POOL
    built.grow(NODES, backend="libvirt")
    abilities = asdict(Abilities(version="libvirt 9.0", networks=("default",), features=tuple(Feature)))
    for name in built.names:
        node_registry.report_worker(built.database, name, abilities)
    plane = stack.enter_context(built.service())
    variant = variant_of(plane, built, TENANTS)
    with closing(plane.client()) as admin:
        image_file = built.folder / "image.qcow2"
        write_empty_qcow2(image_file, 2 * GIB)
        admin.images.add(IMAGE, image_file, arch="amd64")
        _claim_equal_parts(admin, built)
    return replace(variant, bodies=bodies, sends_keys=True)


def _claim_equal_parts(admin: Client, built: Stage) -> None:
    total = cluster.view(built.database).total
    limits = {f"limit_{name}": (amount or 0) // NAMESPACES for name, amount in total.items()}
    quotas = {resource_name(pool): STORAGE_GB // NAMESPACES for pool in built.pools}
    for namespace in TENANTS:
        admin.claims.create(namespace, **limits, limit_resources=quotas, expires_in_seconds=None)


def cost_ratio(measured: Mapping[str, Measured], name: str, other: str, at_most: float | None = None) -> Figure:
    ratio = measured[name].processor_time.value / measured[other].processor_time.value
    return Figure(name=f"processor time of a mixed create: {name} / {other}", value=ratio, unit="", at_most=at_most)

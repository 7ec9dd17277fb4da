"""A ledger whose nodes n1 and n2 have real hypervisors."""

from __future__ import annotations

import hashlib
import json
import tempfile
from collections.abc import Iterator
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any

import pytest

from fleet.agent.node.questions import answer_question
from fleet.hypervisor.libvirt.connection import import_libvirt
from fleet.ledger.nodes import node_registry
from fleet.model.errors import WorkerSilent
from fleet.model.image import Image, ImageFile, ImageFormat
from tests.hypervisor.conftest import LibvirtHost
from tests.hypervisor.libvirt_driver import load_binding, open_driver, remove_domains
from tests.support.rigs.rig import Rig
from tests.support.rigs.sites import Outage
from tests.support.storage.ceph import Ceph

NAMES = ("n1", "n2")


@pytest.fixture(scope="module")
def hosts(host_packages: Path) -> Iterator[list[LibvirtHost]]:
    yield from _running_hosts(host_packages)


@pytest.fixture(scope="module")
def ceph_hosts(ceph: Ceph) -> Iterator[list[LibvirtHost]]:
    yield from _running_hosts(ceph.packages, ceph)


def _running_hosts(packages: Path, ceph: Ceph | None = None) -> Iterator[list[LibvirtHost]]:
    load_binding(packages)
    with tempfile.TemporaryDirectory(prefix="fleet-hosts-", dir="/tmp") as folder:
        if ceph:
            for name in NAMES:
                ceph.define_secret(Path(folder, name))
        made = [LibvirtHost(packages, Path(folder, name)) for name in NAMES]
        yield made
        for host in made:
            host.stop()


@pytest.fixture
def uris(hosts: list[LibvirtHost], tmp_path: Path) -> Iterator[dict[str, str]]:
    yield from _uris_for_one_test(hosts, tmp_path)


@pytest.fixture
def ceph_uris(ceph_hosts: list[LibvirtHost], tmp_path: Path) -> Iterator[dict[str, str]]:
    yield from _uris_for_one_test(ceph_hosts, tmp_path)


def _uris_for_one_test(hosts: list[LibvirtHost], tmp_path: Path) -> Iterator[dict[str, str]]:
    for name in NAMES:
        (tmp_path / name / "images").mkdir(parents=True)
    yield {host.state.name: host.uri for host in hosts}
    for host in hosts:
        remove_domains(import_libvirt()[0].open(host.uri))


@pytest.fixture
def rig(tmp_path: Path, mariadb_url: str, redis_url: str) -> Iterator[Rig]:
    made = Outage(tmp_path, mariadb_url, redis_url)
    yield made
    made.close()


def use_libvirt(rig: Outage, uris: dict[str, str], *, shared: bool, **pools: Any) -> None:
    """Give the rig's nodes their drivers, and let them report and answer as workers do."""
    folder = rig.folder if shared else None
    drivers: Any = {
        n: open_driver(uri, rig.folder / n, migration_uri=uri, shared=folder, **pools) for n, uri in uris.items()
    }
    rig.drivers = drivers.get
    for name, driver in drivers.items():
        node_registry.report_worker(rig.db, name, asdict(driver.abilities()))
    names = {node.node_id: node.name for node in node_registry.listing(rig.db, len(NAMES))}

    def ask(node_id: int, question: Any) -> Any:
        if names[node_id] in rig.dead:
            raise WorkerSilent("the node is off")
        return json.loads(json.dumps(answer_question(rig.drivers, names[node_id], question)))

    rig.context = replace(rig.context, ask=ask)


def cached_image(tmp_path: Path) -> Image:
    content = bytes(65536)
    file = ImageFile(hashlib.sha256(content).hexdigest(), len(content))
    for name in NAMES:
        (tmp_path / name / "images" / f"{file.sha256}.raw").write_bytes(content)
    return Image(id="i", name="i", format=ImageFormat.RAW, arch="x86_64", min_disk_gb=0, file=file)

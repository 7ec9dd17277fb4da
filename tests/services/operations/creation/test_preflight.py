"""A node that changed after the decision redirects the create, and the instance's event says why."""

from __future__ import annotations

import shutil
from typing import Any

import pytest

from fleet.agent.base.drivers import IMAGES_FOLDER
from fleet.ledger.capacity import gpus
from fleet.ledger.nodes import node_registry, samples
from fleet.ledger.records import events, images
from fleet.model.access.actor import FLEET
from fleet.model.hardware.gpu_report import CardHolder
from fleet.model.hardware.hardware import HardwareOffer
from fleet.model.image import Image, ImageFile, ImageFormat
from fleet.model.nodes.sample import SampleIn
from fleet.model.operations.operation import WorkResult
from tests.support.hosts.measured_host import Host, install
from tests.support.hosts.pci_bus import GPU, add_device
from tests.support.placement.cell_offers import cell
from tests.support.rigs.rig import METRICS, Rig, assert_made_once

pytestmark = pytest.mark.system

IMAGE = Image(id="1", name="small", format=ImageFormat.RAW, arch="amd64", min_disk_gb=1, file=ImageFile("ab" * 32, 4))


@pytest.fixture
def host(monkeypatch: pytest.MonkeyPatch) -> Host:
    return install(monkeypatch)


def finding(rig: Rig, host: Host, **fields: Any) -> dict[str, Any]:
    """Create an instance, and return why it left its first node; empty: it stayed."""
    created = rig.create(**fields)
    if rig.carry_out(created.operation_id, machine=host) is WorkResult.DONE:
        return {}
    assert rig.carry_out(created.operation_id) is WorkResult.DONE
    assert rig.instance(created.uuid).node != created.node
    assert_made_once(rig, created.uuid)
    [redirect_payload] = [
        event.payload for event in events.listing(rig.db, "instance", created.uuid) if "preflight" in event.payload
    ]
    return {"reason": redirect_payload["reason"], **redirect_payload["preflight"]}


@pytest.mark.parametrize(
    ("fact", "value", "expected"),
    [
        ("available_mb", 2559, {"reason": "below_memory_reservation", "available_mb": 2559}),
        ("free_gb", 20, {"reason": "below_disk_reservation", "free_gb": 20}),
        ("networks", ("other",), {"reason": "network_missing", "networks": ["default"]}),
        ("networks", None, {"reason": "hypervisor_unreachable", "error": "libvirtd is down"}),
    ],
)
def test_exact_fit_stays_and_shortfall_redirects_create(
    rig: Rig, host: Host, fact: str, value: object, expected: dict[str, Any]
) -> None:
    assert finding(rig, host) == {}
    setattr(host, fact, value)
    assert expected.items() <= finding(rig, host).items()
    assert bool(node_registry.failing(rig.db)) == ("error" in expected)


def test_guest_in_huge_pages_needs_no_ordinary_memory(rig: Rig, host: Host) -> None:
    offer = HardwareOffer(cells=(cell(0, pages_mb={2: 1024}),))
    with_pages = [SampleIn(node.name, METRICS, hardware=offer) for node in rig.described]
    samples.publish(rig.db, with_pages, rig.context.configuration())
    host.available_mb = 1024
    assert finding(rig, host, huge_pages_mb=2) == {}
    assert finding(rig, host)["reason"] == "below_memory_reservation"


def test_image_needs_room_only_until_node_has_it(rig: Rig, host: Host) -> None:
    images.add(rig.db, IMAGE, by=FLEET)
    assert finding(rig, host, image="small")["reason"] == "below_blobs_reservation"
    (rig.folder / IMAGES_FOLDER).mkdir()
    (rig.folder / IMAGES_FOLDER / f"{IMAGE.file.sha256}.raw").write_bytes(b"boot")
    assert finding(rig, host, image="small") == {}


def test_image_in_the_pool_needs_no_room(rig: Rig, host: Host, monkeypatch: pytest.MonkeyPatch) -> None:
    images.add(rig.db, IMAGE, by=FLEET)
    monkeypatch.setattr(type(rig.driver("n1")), "needs_image", lambda *_: False)
    assert finding(rig, host, image="small") == {}


def test_missing_instances_folder_redirects_create(rig: Rig, host: Host) -> None:
    shutil.rmtree(rig.instances_folder)
    assert finding(rig, host)["reason"] == "node_unreadable"


def test_gpu_must_be_on_pci_bus_and_free(rig: Rig, host: Host, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("n1", "n2"):
        node_registry.update(rig.db, name, {"gpu_count": 3}, by=FLEET)
    monkeypatch.setattr(
        gpus, "held_by", lambda *_: {"GPU-1": gpus.BoundUnit(missing=False, pci_address="0000:3b:00.0")}
    )
    monkeypatch.setattr("fleet.sysfs.ROOT", rig.folder)
    assert finding(rig, host, gpus=1) == {"reason": "gpu_missing", "gpus": ["GPU-1"]}
    add_device(rig.folder, "0000:3b:00.0", GPU, "nvidia", group=1)
    assert finding(rig, host, gpus=1) == {}

    held = gpus.BoundUnit(missing=False, pci_address="0000:3b:00.0", holder=CardHolder.PERSISTENCE)
    monkeypatch.setattr(gpus, "held_by", lambda *_: {"GPU-1": held})
    found = finding(rig, host, gpus=1)
    assert (found["reason"], found["problem"]) == ("gpu_in_use", "GPU 0000:3b:00.0 is held by persistence mode")
    assert "nvidia-persistenced" in found["remedy"]

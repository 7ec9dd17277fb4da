"""A move, the forecast of a loss and a rebalance ask for local room only if the destination fetches the image."""

from dataclasses import asdict

import pytest

from fleet.ledger.capacity import charges
from fleet.ledger.nodes import node_registry
from fleet.ledger.records import images
from fleet.model.base.units import MIB
from fleet.model.domains.domain import MigrationEndpoint
from fleet.model.image import Image, ImageFile, ImageFormat
from fleet.model.nodes.abilities import Abilities
from fleet.model.request import Reason
from fleet.services.base.guest_cache import GuestReader
from fleet.services.scheduling.reschedule import ChargedInstance, leaving_request
from fleet.services.tasks.planned_moves import PlacedInstances
from tests.support.ledger.fleet_setup import execute
from tests.support.rigs.block_setup import BlockSite


@pytest.mark.parametrize(
    ("network_pool", "image_format", "expected_mb"),
    [("vms", ImageFormat.QCOW2, 0), ("other", ImageFormat.QCOW2, 500), ("vms", ImageFormat.KERNEL, 500)],
)
def test_root_disk_in_a_network_pool_needs_no_room_for_its_base(db, tmp_path, network_pool, image_format, expected_mb):
    site = BlockSite(db, tmp_path)
    file = ImageFile("1" * 64, 500 * MIB)
    image = Image(id=site.ctx.new_uuid(), name="debian", format=image_format, arch="amd64", min_disk_gb=2, file=file)
    images.add(db, image, by="test")
    execute(db, f"UPDATE instances SET image_id = '{image.id}'")
    endpoint = MigrationEndpoint(uri="qemu+tls://a/system", network_access={network_pool: "<source/>"})
    node_registry.report_worker(db, "a", asdict(Abilities(version="1", landing=endpoint)))
    frame = site.ctx.views.peek().frame
    [charge] = charges.everything(db, [site.uuid])

    evacuation = leaving_request(site.ctx, ChargedInstance(site.instance(), charge, "a"), Reason.EVACUATE)
    reader = GuestReader(db, frame)
    reader.read([site.ids["a"]])
    [guest] = reader.guests_by_node.guests["a"]
    [resident] = PlacedInstances(site.ctx, frame).layout.residents

    assert evacuation.image_needs.size_mb == expected_mb
    assert guest.needs.request.image_needs.size_mb == expected_mb
    assert resident.request.image_needs.size_mb == expected_mb

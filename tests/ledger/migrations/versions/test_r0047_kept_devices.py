"""r0047 keeps the devices that instances have for their namespaces."""

from alembic.migration import MigrationContext
from alembic.operations import Operations

from fleet.ledger.db.database import Database
from fleet.ledger.migrations.versions import r0047_kept_devices
from fleet.ledger.nodes import samples
from fleet.ledger.records.access import namespaces
from fleet.ledger.records.control_plane import cluster_config
from fleet.model.capacity.supply import Need
from fleet.model.hardware.hardware import DeviceGroup, HardwareOffer, PciDevice
from fleet.model.nodes.sample import SampleIn
from tests.support.ledger import fleet_setup


def test_only_a_device_in_use_is_kept(db: Database) -> None:
    namespaces.ensure(db, fleet_setup.NAMESPACE)
    node_id = fleet_setup.register(db, "n1")
    groups = tuple(DeviceGroup("nvme", (PciDevice(f"0000:0{bus}:00.0", "144d:a808"),)) for bus in (1, 2))
    sample = SampleIn("n1", fleet_setup.figures(cpus=8), hardware=HardwareOffer(groups=groups))
    samples.publish(db, [sample], cluster_config.load(db))
    fleet_setup.admitted(db, fleet_setup.ask(node_id, resources=(Need("nvme", 1),)))
    fleet_setup.execute(db, "UPDATE node_resources SET kept_for = ''")

    for _ in range(2):
        with db.migration_engine.begin() as conn, Operations.context(MigrationContext.configure(conn)):
            r0047_kept_devices.upgrade()

    devices = fleet_setup.rows(db, "SELECT used, kept_for FROM node_resources WHERE name = 'nvme' ORDER BY used")
    assert devices == [{"used": 0, "kept_for": ""}, {"used": 1, "kept_for": fleet_setup.NAMESPACE}]

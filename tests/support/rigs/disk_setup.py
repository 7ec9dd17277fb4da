"""An instance with data disks on a simulated node, and a client of its owner."""

from dataclasses import asdict

from fleet.hypervisor.simulated.driver import simulated_hypervisor
from fleet.hypervisor.simulated.state import read_state
from fleet.ledger.checks.verify import verify
from fleet.ledger.records import instances
from fleet.ledger.records.control_plane import cluster_config
from fleet.model.access.actor import FLEET
from fleet.model.disks import Disk
from fleet.model.storage.storage_pools import PoolSample
from fleet.services.access.authentication import Caller
from tests.support.api.api_client import client_for
from tests.support.ledger import fleet_setup
from tests.support.rigs.attempts import finish_operations, worker_of
from tests.support.services import placement_setup

DATA = Disk("data", 10)
ARCHIVE = Disk("archive", 20, "bulk")
LOGS = Disk("logs", 5)


class TwoNodes:
    """The instance db is on the node `small`. The node `large` is empty."""

    def __init__(self, db, folder):
        self.db = db
        self.ctx = placement_setup.context(db)
        self.drivers = {name: simulated_hypervisor(folder, name) for name in ("small", "large")}
        self.worker = worker_of(self.ctx, self.drivers.__getitem__)
        self.client = client_for(self.ctx, lambda: Caller(namespace=fleet_setup.NAMESPACE, key="owner"))
        self.small_id = self.add_node("small", 50)
        self.uuid = self.create(DATA, ARCHIVE, name="db").uuid
        finish_operations(db, self.worker, self.uuid)
        self.add_node("large", 500)

    def add_node(self, name, size_gb):
        node_id = fleet_setup.register(self.db, name, backend="simulated")
        pools = {"bulk": asdict(PoolSample(total_gb=size_gb, free_gb=size_gb, foreign_gb=0))}
        fleet_setup.publish(self.db, name, cpus=8, cpu_max_per_instance=8, disk_gb=size_gb, storage_pools=pools)
        self.ctx.views.refresh()
        return node_id

    def create(self, *disks, **fields):
        return placement_setup.created(self.ctx, disk_gb=2, data_disks=list(map(asdict, disks)), **fields)

    def configure(self, key, value):
        cluster_config.store(self.db, key, value, by=FLEET)
        self.ctx.configuration.forget()
        self.ctx.views.refresh()

    def call(self, method, path, status=202, key=None, **body):
        headers = {"Idempotency-Key": key} if key else {}
        response = self.client.request(method, f"/instances/{self.uuid}{path}", json=body or None, headers=headers)
        assert response.status_code == status, response.text
        return response.json()

    def files(self, node):
        files = read_state(self.drivers[node].path).data_files.get(self.uuid, {})
        return {(disk.name, disk.size_gb, disk.pool) for disk in files.values()}

    def ends_with(self, *disks):
        finish_operations(self.db, self.worker, self.uuid)
        instance = instances.get(self.db, self.uuid)
        assert (instance.data_disks, instance.unconfirmed_disks) == (disks, ())
        assert self.files(instance.node) == {(disk.name, disk.size_gb, disk.pool) for disk in disks}
        assert not verify(self.db).differences
        return instance

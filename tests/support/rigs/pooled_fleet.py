"""The API and simulated nodes with several storage pools."""

from dataclasses import asdict

from fleet.hypervisor.simulated.driver import simulated_hypervisor
from fleet.ledger.capacity import charges
from fleet.ledger.checks.verify import verify
from fleet.ledger.records import instances
from fleet.model.capacity.supply import totals_of
from fleet.model.storage.storage_pools import PoolSample
from tests.support.api.api_client import client_for
from tests.support.ledger import fleet_setup
from tests.support.ledger.fleet_setup import NAMESPACE
from tests.support.rigs.attempts import finish_operations, worker_of
from tests.support.services import placement_setup

SIZE = {"namespace": NAMESPACE, "cpus": 1, "memory_mb": 64, "disk_gb": 30}


class PooledFleet:
    """The node `small` has 20 GiB in `default`, 100 in `bulk`, and `fast` offline."""

    def __init__(self, db, folder):
        self.db = db
        self.ctx = placement_setup.context(db)
        self.drivers = {name: simulated_hypervisor(folder, name) for name in ("small", "large")}
        self.worker = worker_of(self.ctx, self.drivers.__getitem__)
        self.client = client_for(self.ctx)
        self.small_id = self.add_node("small", bulk=100)

    def add_node(self, name, **sizes_gb):
        node_id = fleet_setup.register(self.db, name, backend="simulated")
        pools = {pool: asdict(PoolSample(total_gb=gb, free_gb=gb, foreign_gb=0)) for pool, gb in sizes_gb.items()}
        pools["fast"] = asdict(PoolSample(offline="it is not mounted"))
        fleet_setup.publish(self.db, name, cpus=8, cpu_max_per_instance=8, disk_gb=20, storage_pools=pools)
        return node_id

    def call(self, method, path, status=None, **body):
        self.ctx.views.refresh()
        response = self.client.request(method, path, json=body or None)
        assert response.status_code == status if status else response.is_success, response.text
        return response.json()

    def create(self, **fields):
        uuid = self.call("POST", "/instances", **SIZE | fields)["uuid"]
        finish_operations(self.db, self.worker, uuid)
        return uuid

    def charged(self, uuid):
        """Finish its work, and return its GiB in `default` and in `bulk`."""
        finish_operations(self.db, self.worker, uuid)
        instance = instances.get(self.db, uuid)
        domains = self.drivers[instance.node].domains()
        assert [domain.disks for domain in domains if domain.uuid == uuid] == [instance.disks]
        assert not verify(self.db).differences
        (charge,) = charges.of_instance(self.db, uuid)
        return charge.amounts.disk_gb, totals_of(charge.holdings)["pool/bulk"]

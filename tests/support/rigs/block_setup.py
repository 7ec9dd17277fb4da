"""Three simulated nodes that share a pool without locks, and a stand-in for Ceph's blocklist."""

from dataclasses import asdict, replace

from fleet.agent.engine.dispatch import carry_out
from fleet.agent.fencing.unblocking import Unblocker
from fleet.agent.node.questions import answer_question
from fleet.hypervisor.simulated.driver import simulated_hypervisor
from fleet.ledger.nodes import blocks, samples
from fleet.ledger.records import instances, operations
from fleet.ledger.records.control_plane import leases
from fleet.model.domains.domain import DomainState
from fleet.model.errors import WorkerSilent
from fleet.model.nodes.node import Scheduling
from fleet.model.storage.storage_pools import PoolSample
from fleet.services.access.authentication import Caller
from fleet.services.base.calls import NodeScope
from fleet.services.inventory import nodes
from fleet.services.recovery import blocker
from fleet.services.tasks import evacuate, steps
from fleet.storage.blocklist import Listing
from tests.support.ledger import fleet_setup
from tests.support.ledger.fleet_setup import execute
from tests.support.rigs.attempts import AsNode, worker_of
from tests.support.services import placement_setup

ADMIN = Caller(namespace="system", key="admin")
ADDRESSES = {"a": ["192.0.2.1", "2001:db8::1"], "b": ["192.0.2.2"], "c": ["192.0.2.3"]}


class StandInBlocklist:
    slots = 2

    def __init__(self):
        self.cluster = "fsid"
        self.entries = {}
        self.is_read_only = False

    def read(self):
        return Listing(self.cluster, list(self.entries.values()))

    def add(self, entry):
        self.entries[entry.address, entry.slot] = entry

    def remove(self, entry):
        self.entries.pop((entry.address, entry.slot), None)

    def require_changeable(self):
        if self.is_read_only:
            raise PermissionError("the key may only read")

    def addresses(self):
        return sorted({address for address, _ in self.entries})


class BlockSite:
    """The instance `uuid` runs on the node a."""

    def __init__(self, db, folder, other_pools=()):
        self.other_pools = dict(other_pools)
        self.db = db
        self.ctx = replace(placement_setup.context(db), ask=self._ask)
        self.ceph = StandInBlocklist()
        self.lease = leases.acquire(db, "reconciler", "test", 3600)
        self.drivers = {name: simulated_hypervisor(folder, name) for name in ADDRESSES}
        self.ids = {name: fleet_setup.register(db, name, backend="simulated") for name in ADDRESSES}
        self.dead = set()
        self.workers = {}
        for name, node_id in self.ids.items():
            worker = worker_of(self.ctx, self.drivers.__getitem__)
            control = AsNode(NodeScope(db, self.ctx, name, node_id))
            self.workers[name] = replace(worker, control=control, node=name, lockless_pools=frozenset({"vms"}))
        self.sample("a")
        self.uuid = placement_setup.created(self.ctx, disk_gb=2, pool="vms").uuid
        self.work()
        self.sample("b")
        self.sample("c")

    def sample(self, name, **fields):
        pool = PoolSample(storage="ceph", total_gb=99, free_gb=99, foreign_gb=0, identity="fsid/1/id")
        pools = {"vms": {**asdict(pool), "client_addresses": ADDRESSES[name], **fields}, **self.other_pools}
        fleet_setup.publish(self.db, name, cpus=8, cpu_max_per_instance=8, disk_gb=9, storage_pools=pools)
        self.ctx.views.refresh()

    def add_guest(self, name="other", **fields):
        """Run a further instance on the node a."""
        self._schedule_others(Scheduling.CORDONED)
        uuid = placement_setup.created(self.ctx, name=name, disk_gb=1, **fields).uuid
        self._schedule_others(Scheduling.ENABLED)
        self.work(uuid)
        assert self.where(uuid) == ("running", "a")
        return uuid

    def where(self, uuid):
        instance = instances.get(self.db, uuid)
        return instance.state, instance.node

    def freeze(self, name):
        self.dead.add(name)
        for table in ("node_metrics", "scheduler_node_capacity"):
            execute(self.db, f"UPDATE {table} SET sample_at = sample_at - 900000000 WHERE node_id = {self.ids[name]}")
        samples.mark_missing(self.db, 800)
        self.ctx.views.refresh()

    def thaw(self, name):
        self.dead.discard(name)
        execute(self.db, "UPDATE node_blocks SET requested_at = requested_at - 1000000")
        self.sample(name)

    def evacuate(self, name):
        self.freeze(name)
        return self.step(evacuate.start(self.ctx, evacuate.preview(self.ctx, name), ADMIN))

    def step(self, task):
        execute(self.db, "UPDATE task_moves SET retry_at = 0")
        evacuate.step(self.ctx, steps.get(self.ctx, task.id))
        return steps.get(self.ctx, task.id)

    def reconcile(self):
        blocker.advance(self.ctx, self.ceph, self.lease)

    def work(self, uuid=None):
        """Let the living nodes attempt each open operation once, and return what those still wait for."""
        execute(self.db, "UPDATE operations SET next_attempt_at = 0")
        uuid = uuid or self.uuid
        for operation in operations.all_open(self.db, uuid):
            if operation.node not in self.dead:
                carry_out(self.workers[operation.node], operation.uuid)
        return " ".join(operation.error for operation in operations.all_open(self.db, uuid) if operation.error)

    def block(self, name="a"):
        return blocks.get(self.db, name)

    def instance(self):
        return instances.get(self.db, self.uuid)

    def runs_on(self):
        return {
            name
            for name, driver in self.drivers.items()
            if any(domain.state is DomainState.RUNNING for domain in driver.domains())
        }

    def _schedule_others(self, scheduling):
        for name in ("b", "c"):
            nodes.schedule(self.db, name, scheduling, ADMIN)
            self.sample(name)

    def _ask(self, node_id, question):
        [name] = [name for name in self.ids if self.ids[name] == node_id]
        if name in self.dead:
            raise WorkerSilent("it is frozen")
        worker = self.workers[name]
        return answer_question(worker.hypervisor_of, name, question, unblocker=Unblocker(worker))

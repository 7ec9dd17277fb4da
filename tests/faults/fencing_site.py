"""A fleet with a dead node and a stand-in fence agent. The tests run the reconciler's turns themselves."""

from dataclasses import replace

from fleet.config.fence_file import read_fence_file
from fleet.ledger.nodes import fencings, node_registry, outages, samples
from fleet.ledger.records import cluster_config, events, tasks
from fleet.model.fencing import FenceAction
from fleet.services.inventory import nodes
from fleet.services.monitoring.metrics import Gauges
from fleet.services.tasks import fence
from tests.faults.domains import ADMIN, ledger_state
from tests.faults.sites import OTHERS, Outage
from tests.support.fence_agents import StandInAgent
from tests.support.fleet_setup import execute
from tests.support.views import scraped

WORKER = {"version": "1", "evacuates": True, "announces_stop": True}


class FencingRig(Outage):
    """n1 runs the guest i0 from shared storage, and is dead for just long enough."""

    def prepare(self):
        self.configure(AUTO_EVACUATE="true", SCHEDULER_CACHE_TIMEOUT="0")
        self.elect()
        self.publish(storage="nfs")
        self.agent = StandInAgent(self.folder, "n1", "n2", "n3", "n4")
        self.devices = read_fence_file(self.agent.file)
        self.steady_seconds = 300
        (self.guest,) = self.fill(1)
        self.silence("n1")

    def configure(self, **settings):
        for key, value in settings.items():
            cluster_config.store(self.db, key, value)
        self.context.configuration.forget()

    def silence(self, name, seconds=421):
        self.dead |= {name}
        node_id = nodes.get(self.db, name).node_id
        for table in ("node_metrics", "scheduler_node_capacity"):
            execute(self.db, f"UPDATE {table} SET sample_at = sample_at - {seconds}000000 WHERE node_id = {node_id}")
        execute(self.db, f"UPDATE charges SET settled_at = settled_at - {seconds}000000 WHERE node_id = {node_id}")
        samples.mark_missing(self.db, 120)

    def die_again(self, seconds=421):
        """Silence n1 after its return. Its earlier recovery stays older than its last sample."""
        (self.agent.folder / "n1.off").unlink(missing_ok=True)
        earlier = f"created_at = created_at - {seconds}000000, finished_at = finished_at - {seconds}000000"
        for table in ("fencings", "tasks"):
            execute(self.db, f"UPDATE {table} SET {earlier}")
        self.silence("n1", seconds)

    def resample(self, **metrics):
        """Give n1 another last sample."""
        self.publish("n1", **{"storage": "nfs", **metrics})
        self.silence("n1")

    def give_workers(self, ask):
        for name in ("n1", *OTHERS):
            node_registry.report_worker(self.db, name, WORKER)
        self.context = replace(self.context, ask=ask)

    def turn(self, **parts):
        ctx = replace(self.context, **parts)
        fencer = fence.Fencer(ctx=ctx, devices=self.devices, steady_seconds=lambda _: self.steady_seconds)
        fencer.serve_requests(self.lease)
        fencer.fence_missing(self.lease)

    def retry(self):
        """Let the pause after a failed attempt pass, and run a turn."""
        execute(self.db, "UPDATE fencings SET finished_at = finished_at - 30000000")
        self.turn()

    def request(self, name, action):
        fencing = fence.request(self.context, name, FenceAction(action), ADMIN.by)
        self.turn()
        return fencings.get(self.db, fencing.id)

    def refusals(self, name="n1"):
        found = events.listing(self.db, "node", name, newest_first=False)
        return [event.payload["reason"] for event in found if event.message == outages.REFUSED]

    def fencing_states(self):
        return [fencing.state for fencing in reversed(fencings.listing(self.db, 10))]

    def alerts(self):
        (gauge,) = [metric for metric in scraped(Gauges(self.db)) if metric.name == "node_fencing_failed"]
        return [sample.labels["node"] for sample in gauge.samples if sample.value]

    def assert_nothing_restarts(self):
        assert tasks.listing(self.db, 1) == []
        assert ledger_state(self, self.guest) == ("running", "n1", 1)

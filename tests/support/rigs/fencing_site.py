"""A fleet with a dead node and a stand-in fence agent. The tests run the reconciler's turns themselves."""

from dataclasses import replace
from unittest.mock import Mock

from fleet.config.fence_file import read_fence_file
from fleet.ledger.nodes import fencings, node_registry, outages, samples
from fleet.ledger.records import events
from fleet.ledger.records.control_plane import cluster_config
from fleet.ledger.records.task_state import tasks
from fleet.model.access.actor import FLEET
from fleet.model.fencing.fencing import FenceAction
from fleet.services.fencing import fence
from fleet.services.inventory import nodes
from fleet.services.monitoring.metrics import Gauges
from tests.support.api.views import scraped
from tests.support.hosts.fence_agents import StandInAgent
from tests.support.ledger.fleet_setup import execute
from tests.support.rigs.domains import ADMIN, ledger_state
from tests.support.rigs.sites import OTHERS, Outage

WORKER = {"version": "1"}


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
        self.new_leader()

    def configure(self, **settings):
        for key, value in settings.items():
            cluster_config.store(self.db, key, value, by=FLEET)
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
        execute(self.db, f"UPDATE fencings SET outage_at = outage_at - {seconds}000000")
        execute(self.db, f"UPDATE nodes SET failed_at = failed_at - {seconds}000000")
        self.silence("n1", seconds)

    def resample(self, **metrics):
        """Give n1 another last sample."""
        self.publish("n1", **{"storage": "nfs", **metrics})
        self.silence("n1")

    def give_workers(self, ask):
        for name in ("n1", *OTHERS):
            node_registry.report_worker(self.db, name, WORKER)
        self.context = replace(self.context, ask=ask)
        self.new_leader()

    def turn(self, **parts):
        ctx = replace(self.context, **parts)
        fencer = fence.Fencer(ctx=ctx, devices=self.devices, steady_seconds=lambda _: self.steady_seconds)
        fencer.serve_requests(self.lease)
        fencer.fence_missing(self.lease)
        fencer.return_fenced(self.lease)

    def new_leader(self):
        """Give `watch` a reconciler that has read nothing yet."""
        self.clock = Mock(return_value=0)
        self.fault = Mock()
        ctx = replace(self.context, elapsed=self.clock, fault=self.fault)
        self.fencer = fence.Fencer(ctx=ctx, devices=self.devices, steady_seconds=lambda _: self.steady_seconds)

    def watch(self, *pauses):
        """Run a turn of the same reconciler after each of these seconds on its own clock."""
        for seconds in pauses or (0,):
            self.clock.return_value += seconds
            self.fencer.serve_requests(self.lease)
            self.fencer.fence_missing(self.lease)
            self.fencer.return_fenced(self.lease)

    def lose_power(self, name="n1"):
        (self.agent.folder / f"{name}.off").touch()

    def switched(self):
        return [call for call in self.agent.calls if not call.startswith("status")]

    def return_state(self):
        return nodes.get(self.db, "n1").return_state

    def pass_probation(self, seconds=900):
        execute(self.db, f"UPDATE nodes SET healthy_since = healthy_since - {seconds}000000")
        self.watch()

    def fail_and_return(self):
        """Take the silent n1 through its fencing, its evacuation, its boot and its probation."""
        self.watch(0, 0)
        assert self.run(self.evacuation()).state == "done"
        self.watch()
        self.revive(storage="nfs")
        self.watch()
        self.pass_probation()

    def evacuation(self, name="n1"):
        (task,) = tasks.listing(self.db, 1, node=name)
        return task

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

"""A small fleet under maintenance, with an oracle that judges each stop from the hosts alone.

The oracle knows the groups because it has made them, and reads neither the ledger nor fleet's definition of siblings.
"""

from dataclasses import dataclass
from functools import partial

from fleet.model.access.actor import FLEET
from fleet.model.domains.domain import DomainState
from fleet.model.domains.driver_errors import refused
from fleet.model.lifecycle import OperationKind
from fleet.model.request import InstanceRequest
from fleet.services.operations.creation.create import create_instance
from fleet.services.operations.power.power import change_power
from fleet.services.tasks import maintenance, maintenance_wave
from tests.overlap.ledger import TENANTS
from tests.overlap.steps import nodes, reconciler
from tests.overlap.world import World

AVOIDANCES = {
    "required": lambda group: {"affinity": {"require_without_tag": [f"{group}=yes"]}},
    "preferred": lambda group: {"affinity": {"prefer_without_tag": [group]}},
    "weight": lambda group: {"metadata": {"affinity": {group: -1}}},
    "rule": lambda group: {
        "placement_rules": [{"resource": "virtual_machine", "operator": "has_not", "tags": {group: "yes"}}]
    },
    "none": lambda _group: {},
}


@dataclass
class Replica:
    name: str
    group: tuple[str, str]  # namespace and tag
    should_run: bool = True
    can_start: bool = True
    has_panicked: bool = False  # its domain can run nevertheless
    stops: int = 0  # by a maintenance
    started_at: float = 0


class PatchedFleet(World):
    def __init__(self, node_count):
        super().__init__()
        self.replicas: dict[str, Replica] = {}
        self.violations: list[str] = []
        self.waived: set[tuple[str, str]] = set()  # node and uuid
        self.settle_seconds = 60
        for number in range(1, node_count + 1):
            nodes.node(self, f"n{number}", "12", "shared")
            host = self.nodes[f"n{number}"].host
            host.start = partial(self._start, host.start)
            host.stop = partial(self._stop, host.stop, host.name)

    def end_step(self):
        """The general invariants would take most of the time."""

    # The oracle.

    def _start(self, start, uuid, *args, **options):
        replica = self.replicas[uuid]
        if not replica.can_start:
            raise refused("QEMU did not start")
        if not self.runs(uuid):
            replica.started_at = self.clock()
            replica.has_panicked = False
        start(uuid, *args, **options)

    def _stop(self, stop, node, uuid, **options):
        replica = self.replicas[uuid]
        if replica.should_run and self.runs(uuid):
            replica.stops += 1
            for other in self.unavailable():
                sibling = self.replicas[other]
                is_elsewhere = other not in self.nodes[node].host.guests
                if sibling.group == replica.group and is_elsewhere and (node, other) not in self.waived:
                    self.violations.append(f"{replica.name} was stopped on {node} without {sibling.name}")
        stop(uuid, **options)

    def runs(self, uuid):
        guests = [node.host.guests.get(uuid) for node in self.nodes.values()]
        return any(guest and guest.state is DomainState.RUNNING for guest in guests)

    def unavailable(self):
        found = []
        for uuid, replica in self.replicas.items():
            is_settling = replica.stops and self.clock() < replica.started_at + self.settle_seconds
            if replica.should_run and (is_settling or replica.has_panicked or not self.runs(uuid)):
                found.append(uuid)
        return found

    # Tenants and the operator.

    def add(self, name, pin=None, *, group="db", avoidance="required", namespace=TENANTS[0]):
        fields = AVOIDANCES[avoidance](group) | ({"placement": {"node": pin}} if pin else {})
        request = InstanceRequest(name=name, cpus=1, memory_mb=128, disk_gb=1, tags={group: "yes"}, **fields)
        self.ctx.views.refresh()
        self.uuids[name] = create_instance(self.ctx, namespace, request, by=FLEET).uuid
        self.replicas[self.uuids[name]] = Replica(name, (namespace, group))
        self.work()

    def replica(self, name):
        return self.replicas[self.uuids[name]]

    def power(self, name, kind):
        change_power(self.ctx, self.uuids[name], None, OperationKind(kind), by=FLEET)
        self.replica(name).should_run = kind != "stop"

    def begin(self, **options):
        self.settle_seconds = options.get("settle_seconds", 60)
        return maintenance.start(self.ctx, stop_unmovable=True, by=FLEET, **options)

    def proceed(self, node):
        effect = maintenance.proceed(self.ctx, node, by=FLEET)
        self.waived |= {(node, uuid) for uuid in self.unavailable()}
        return effect

    def shown(self):
        return maintenance.latest(self.ctx)

    def patch_ready_nodes(self):
        for member in self.shown().members:
            if member.state == "ready" and self.nodes[member.node].host.is_on:
                nodes.power_off(self, member.node)
                maintenance.done(self.ctx, member.node, by=FLEET)
                self.clock.sleep(1)
                nodes.power_on(self, member.node)

    # The daemons.

    def lead(self):
        reconciler.lead(self)
        maintenance_wave.advance(self.ctx)

    def work(self, idle=()):
        for _ in ("prepare", "copy", "settle", "clean"):
            for name, node in self.nodes.items():
                for job in () if name in idle else node.jobs():
                    if process := node.process(job):
                        self.advance(process)

    def watch(self):
        for name, node in self.nodes.items():
            if node.worker:
                nodes.run(self, name, "watcher")

    def pass_time(self, seconds):
        self.wait(seconds)
        self.reconciler.mark_missing()
        self.reconciler.sweep()

    def run(self, rounds, seconds=20):
        for _ in range(rounds):
            self.lead()
            self.work()
            self.patch_ready_nodes()
            if not self.running_tasks():
                return
            self.pass_time(seconds)

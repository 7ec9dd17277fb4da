"""The daemons of one machine, from its boot to its end.

`sf-reconciler` is the real program, with all its threads. The two daemons of a node are put together from the parts
that their programs use.
"""

import json
from collections.abc import Callable
from contextlib import suppress
from decimal import Decimal
from functools import partial
from types import SimpleNamespace

from pydantic_core import to_json

from daemons import reconciler
from fleet.agent.base.api_client import FINAL_ERRORS
from fleet.agent.engine.attempt import Heartbeat, WorkerContext
from fleet.agent.engine.dispatch import answer_wake_up
from fleet.agent.fencing.block_watch import BlockWatch
from fleet.agent.fencing.unblocking import Unblocker
from fleet.agent.moves.departures import DepartureWatch
from fleet.agent.node import clean_stop
from fleet.agent.node.questions import answer_question
from fleet.agent.node.reporter import Hint, Reporter
from fleet.agent.node.sampler import Resources
from fleet.measure.sample import NodeSample
from fleet.measure.simulated import SimulatedFleet
from fleet.measure.simulated_node import SimulatedNode
from fleet.model.errors import ApiUnavailable, FleetError
from fleet.model.nodes.sample import NETWORK_PROBLEM
from fleet.queue.jobs import NOTICE
from fleet.services.base import calls
from fleet.services.base.calls import NodeScope
from fleet.services.base.daemon import DaemonContext, Notifier
from tests.overlap.year.defects import Defect
from tests.overlap.year.libvirt import CEPH_POOL, NETWORK
from tests.overlap.year.machine import Machine
from tests.overlap.year.threads import Event

GUEST_MEMORY_MB = 1024
GUESTS_OF_HOST_MAX = 3


class NodeCalls:
    """What `NodeApiClient` and the route of the node calls do together, without HTTP."""

    def __init__(self, machine: Machine) -> None:
        self._machine = machine

    def call(self, call, /, *args, **kwargs):
        machine = self._machine
        site = machine.site
        if not (machine.is_reachable and any(host.is_reachable for host in site.control_hosts)):
            raise ApiUnavailable("no API answers")
        body = to_json(call.signature.bind(*args, **kwargs).arguments)
        scope = NodeScope(site.db, site.api, machine.name, machine.node_id)
        try:
            answer = to_json(call.run(scope, **dict(call.arguments.model_validate(json.loads(body)))))
        except FleetError as error:
            raise FINAL_ERRORS.get(error.code, ApiUnavailable)(error.detail) from error
        return call.result.validate_json(answer)


class Measurer:
    def __init__(self, machine: Machine) -> None:
        self._machine = machine
        description = SimulatedNode(
            name=machine.name,
            cpu_threads=16,
            memory_mb=GUEST_MEMORY_MB * GUESTS_OF_HOST_MAX + GUEST_MEMORY_MB // 2,
            disk_gb=100,
            ram_reservation_gb=Decimal(0),
        )
        self._meter = SimulatedFleet([description], lambda _node: machine.libvirt, machine.site.clock)

    def names(self) -> list[str]:
        return [self._machine.name]

    def measure(self, name: str) -> NodeSample:
        machine = self._machine
        sample = self._meter.sample(name)
        sample.pools = {CEPH_POOL: machine.site.ceph.measure(machine)}
        sample.unwritable = {"/var/lib/sf/blobs": "the write probe has failed"} if machine.has_bad_disk else {}
        if machine.has(Defect.NO_UPLINK):
            sample.metrics[NETWORK_PROBLEM] = "the uplink eno2 has no carrier"
            sample.offline_networks = (NETWORK,)
        return sample

    def fingerprint(self, _name: str) -> object:
        """At the fast pace, a sample is due as often as a change is looked for."""


class Daemons:
    def __init__(self, machine: Machine) -> None:
        site = machine.site
        self.stop = Event(site.scheduler)
        self.has_work = Event(site.scheduler)
        self.answer: Callable[[dict], dict] | None = None  # while the worker listens
        self._machine = machine
        self._site = site
        self._control = NodeCalls(machine)
        self._settings = site.settings_of(machine)
        self._context = DaemonContext(
            options=SimpleNamespace(),
            environ={},
            holder=f"{machine.name}:{machine.boots}:0",
            stop=self.stop,
            notifier=Notifier(""),
            prepared=site.devices,
        )
        self._start("sf-resources", self._measure)
        self._start("sf-worker", self._work)
        if machine.is_control_host:
            self._start("sf-reconciler", partial(reconciler.serve, self._settings, self._context))

    def _start(self, name: str, body: Callable[[], object]) -> None:
        self._site.scheduler.start(name, self._machine, body)

    def _await_api(self) -> bool:
        return self._context.wait_for("the API", lambda: self._control.call(calls.ping))

    def _measure(self) -> None:
        machine = self._machine
        if self._await_api():
            self._start("departures", partial(DepartureWatch(self._control, machine.libvirt).run, self.stop))
            Resources(self._control, Measurer(machine)).run(self.stop)
            clean_stop.announce(self._control, machine.name)

    def _work(self) -> None:
        machine = self._machine
        site = self._site
        libvirt = machine.libvirt
        block_watch = BlockWatch(libvirt, {CEPH_POOL}, lambda _pool: site.ceph.refuses(machine), site.folder(machine))
        self._start("block watch", partial(block_watch.run, self.stop))
        if not (self._await_api() and self._context.wait_for("Redis", site.redis.ping)):
            return
        with Heartbeat(self._control) as heartbeat:
            worker = WorkerContext(
                settings=self._settings,
                control=self._control,
                store=None,
                hypervisor_of=lambda _node: libvirt,
                heartbeat=heartbeat,
                owner=self._context.holder,
                node=machine.name,
                lockless_pools=frozenset({CEPH_POOL}),
                is_stopped_by_block=block_watch.has_stopped,
                require_pool=libvirt.require_online,
            )
            reporter = Reporter(worker)
            self._start("reports", partial(reporter.run, self.stop))
            unblocker = Unblocker(worker, block_watch.stopping)
            self.answer = partial(answer_question, worker.hypervisor_of, machine.name, unblocker=unblocker)
            while not self.stop.is_set():
                self.has_work.clear()
                self._take_wake_ups(worker, reporter)
                self.has_work.wait(1)
            self.answer = None
            clean_stop.announce(self._control, machine.name)

    def _take_wake_ups(self, worker: WorkerContext, reporter: Reporter) -> None:
        def attempt(uuid: str) -> None:
            with suppress(FleetError):  # the daemon logs it and goes on
                answer_wake_up(worker, uuid)
            reporter.hint(Hint.OPERATION)

        redis = self._site.redis
        if not (redis.serves and self._machine.is_reachable):
            return
        for uuid in redis.queues.pop(self._machine.node_id, ()):
            if uuid == NOTICE:
                reporter.hint(Hint.NOTICE)
            else:
                self._start("attempt", partial(attempt, uuid))

"""The daemons of one node: the real agent code, with a pause before each node call and each hypervisor call.

A job is one thread of these daemons. An attempt at an operation is named like `a.migrate`, after its instance and its
kind; a second one of that name is `a.migrate2`. The other jobs are in `ROUNDS`.
"""

import json
from collections.abc import Callable
from contextlib import suppress
from dataclasses import asdict
from decimal import Decimal
from functools import partial

from pydantic_core import to_json

from fleet.agent.base.api_client import FINAL_ERRORS
from fleet.agent.engine.attempt import Heartbeat, WorkerContext
from fleet.agent.engine.dispatch import answer_wake_up
from fleet.agent.node.domain_reports import Comparison
from fleet.agent.node.guests import GuestWatcher
from fleet.agent.node.questions import answer_question
from fleet.agent.node.sampler import Resources, SimulatedNodes
from fleet.agent.power.sleep import IdleWatcher
from fleet.agent.snapshots.snapshot_store import StoreOnThisHost, transfer_errors
from fleet.measure.simulated import SimulatedFleet
from fleet.measure.simulated_node import SimulatedNode
from fleet.model.domains.driver_errors import Fault, HypervisorError, StorageOffline, refused
from fleet.model.errors import ApiUnavailable, FleetError
from fleet.model.nodes.sample import STORAGE_OFFLINE
from fleet.model.storage.storage_pools import PoolSample
from fleet.services.base.calls import NodeScope
from tests.overlap.hosts import Host
from tests.overlap.pools import BULK
from tests.overlap.processes import Process

OFFLINE = "the storage does not answer"
ROUNDS = ("watcher", "comparison", "idleness", "sampler")
CALL_TROUBLES = ("lost-reply", "lost-request")
HYPERVISOR_TROUBLES = ("refusal", "no-connection", "timeout")  # a call that times out has taken effect
# libvirt refuses only these for good. Any call can fail to reach it.
REFUSABLE = {
    "create",
    "start",
    "assign",
    "stop",
    "reboot",
    "resume",
    "resize",
    "receive",
    "copy_disk",
    "copy_out",
    "install_disk",
    "add_disk",
    "grow_disk",
    "release_disk",
    "delete_disk",
    "attach_disks",
    "rescue",
    "remove_rescue",
    "change_cdrom",
    "start_from_cdrom",
    "move_disk",
}
CHANGING = {*REFUSABLE, "save", "end_panic", "migrate", "delete", "set_aside", "write_record", "discard_copy"}
CHANGING |= {"set_aside_disks", "set_aside_replacements", "put_back_disks", "settle_disk_move", "discard_spare"}


class NodeCalls:
    """What `NodeApiClient` and the route of the node calls do together, without HTTP."""

    def __init__(self, node: "Node") -> None:
        self._node = node

    def call(self, call, /, *args, **kwargs):
        node = self._node
        world = node.world
        world.before(call.name)
        trouble = world.take_trouble(CALL_TROUBLES)
        if trouble == "lost-request" or not node.is_registered:  # a removed node's token is void
            raise ApiUnavailable(f"the API call {call.name} failed")
        body = to_json(call.signature.bind(*args, **kwargs).arguments)
        scope = NodeScope(world.db, world.ctx, node.name, node.node_id)
        try:
            answer = to_json(call.run(scope, **dict(call.arguments.model_validate(json.loads(body)))))
        except FleetError as error:
            raise FINAL_ERRORS.get(error.code, ApiUnavailable)(error.detail) from error
        if trouble == "lost-reply":
            raise ApiUnavailable(f"the API call {call.name} failed")
        return call.result.validate_json(answer)


class Store:
    """What `StoreOverApi` and the routes of the transfers do together."""

    def __init__(self, node: "Node") -> None:
        self._node = node

    def write_piece(self, upload, offset, piece):
        self._repeatable("store.piece", lambda store: store.write_piece(upload, offset, piece))

    def read_back(self, upload, sent, report):
        return self._repeatable("store.read_back", lambda store: store.read_back(upload, sent, lambda _bytes: None))

    def _repeatable(self, call: str, transfer):
        node = self._node
        world = node.world
        world.before(call)
        trouble = world.take_trouble(CALL_TROUBLES)
        if trouble == "lost-request" or not node.is_registered:
            raise ApiUnavailable("the transfer failed")
        result = transfer(StoreOnThisHost(NodeScope(world.db, world.ctx, node.name, node.node_id)))
        if trouble == "lost-reply":
            raise ApiUnavailable("the transfer failed")
        return result

    def download_variables(self, leased):
        yield from self._reach("store.download").download_variables(leased)

    def read_range(self, leased, disk_name, file_id, span):
        return self._reach("store.download").read_range(leased, disk_name, file_id, span)

    def _reach(self, call: str) -> StoreOnThisHost:
        node = self._node
        world = node.world
        world.before(call)
        if world.take_trouble(CALL_TROUBLES) or not node.is_registered:
            with transfer_errors():
                raise ApiUnavailable("the transfer failed")
        return StoreOnThisHost(NodeScope(world.db, world.ctx, node.name, node.node_id))


class Driver:
    """A worker's connection to its host."""

    def __init__(self, node: "Node") -> None:
        self._node = node

    def __getattr__(self, method: str) -> Callable[..., object]:
        return partial(self._call, method)

    def _call(self, method: str, *args, **kwargs):
        world = self._node.world
        host = self._node.host
        world.before(f"hypervisor.{method}")
        possible = HYPERVISOR_TROUBLES if method in REFUSABLE else ("no-connection", "timeout")
        trouble = world.take_trouble(possible if method in CHANGING else ("no-connection",))
        if trouble == "no-connection":
            raise HypervisorError(Fault.UNREACHABLE, "libvirt does not answer")
        if trouble == "refusal" and method != "create":
            raise refused("libvirt has refused")
        host.refuses_to_boot = trouble == "refusal"
        result = getattr(host, method)(*args, **kwargs)
        if trouble == "timeout":
            raise HypervisorError(Fault.TIMED_OUT, "libvirt did not answer in time")
        return result


class Node:
    def __init__(self, world, host: Host, cpus: int, storage: str) -> None:
        self.world = world
        self.host = host
        self.name = host.name
        self.storage = storage
        self.node_id = 0
        self.is_registered = False
        self.was_removed = False
        self.is_frozen = False  # its guests run, but its daemons do not
        self.is_storage_offline = False
        self.sampled_at = float("-inf")
        self.worker: WorkerContext | None = None  # None: it is dead
        self.wake_ups: dict[str, None] = {}  # the uuids of operations; Redis keeps them while the node is dead
        self.processes: dict[str, Process] = {}  # by the uuid of the operation, or by the name of the round
        self._control = NodeCalls(self)
        self._driver = Driver(self)
        self._rounds: dict[str, Callable[[], object]] = {}
        description = SimulatedNode(
            name=self.name,
            cpu_threads=cpus,
            memory_mb=2048,
            disk_gb=100 if storage else 12,
            ram_reservation_gb=Decimal(0),
            cpu_reservation_threads=0,
            disk_reservation_gb=Decimal(0),
        )
        self._machine = SimulatedFleet([description], lambda _: host, world.clock)
        measurer = SimulatedNodes(self._machine, lambda _: host)
        measurer.measure = self._measure
        self._sampler = Resources(self._control, measurer, world.clock)

    @property
    def lacks_storage(self) -> bool:
        return self.is_storage_offline or any(pool.is_offline for pool in self.host.pools.values())

    def start_worker(self) -> None:
        clock = self.world.clock
        self.host.thaw_guests()
        self.worker = WorkerContext(
            settings=self.world.ctx.settings,
            control=self._control,
            store=Store(self),
            hypervisor_of=lambda _: self._driver,
            heartbeat=Heartbeat(self._control),
            owner=self.name,
            node=self.name,
            require_storage=self._require_storage,
            require_pool=self.host.require_online,
            monotonic=clock,
            sleep=clock.sleep,
        )
        comparison = Comparison(self._control, lambda _: self._driver, lambda: [self.node_id])
        self._rounds = {
            "watcher": GuestWatcher(self._control, self.name, self._driver, clock).poll,
            "comparison": lambda: comparison.compare([self.node_id]),
            "idleness": IdleWatcher(self.worker, lambda: [self.node_id], clock).poll,
            "sampler": self.sample,
        }

    def kill_worker(self) -> None:
        for process in self.processes.values():
            process.kill()
        self.processes.clear()
        self.worker = None

    def sample(self) -> None:
        with suppress(FleetError):
            self._sampler.publish([self.name])
            self.sampled_at = self.world.clock()

    def beat(self) -> None:
        """What the node's own timers do while time passes."""
        if self.is_frozen:
            return
        if self.host.is_on and self.is_registered and self.world.clock() - self.sampled_at >= 60:
            self.sample()
        if self.worker is not None:
            for uuid in self.processes:
                self.worker.heartbeat.renew(uuid)

    def answer(self, question):
        return json.loads(json.dumps(answer_question(lambda _: self.host, self.name, question)))

    def jobs(self) -> dict[str, str]:
        """Return the uuids of the operations that the worker is attempting or was woken for, by the job's name."""
        if self.worker is None:
            return {}
        found: dict[str, str] = {}
        for uuid in {**self.processes, **self.wake_ups}:
            if uuid not in ROUNDS:
                name = self.world.operation_name(uuid)
                twins = sum(other.rstrip("0123456789") == name for other in found)
                found[f"{name}{twins + 1}" if twins else name] = uuid
        return found

    def process(self, job: str) -> Process | None:
        """Return the job's process, and begin one if necessary. None: there is no such job now."""
        key = job if job in ROUNDS else self.jobs().get(job)
        if key is None or self.worker is None:
            return None
        if key not in self.processes:
            self.wake_ups.pop(key, None)
            body = self._rounds.get(key) or partial(answer_wake_up, self.worker, key)
            self.processes[key] = Process(job, partial(self._run, key, body))
        return self.processes[key]

    def _run(self, key: str, body: Callable[[], object]) -> None:
        with suppress(FleetError):  # the daemons log it and go on
            body()
        del self.processes[key]

    def _require_storage(self) -> None:
        if self.is_storage_offline:
            raise StorageOffline(OFFLINE)

    def _measure(self, name: str):
        sample = self._machine.sample(name)
        if self.storage:
            sample.metrics["storage"] = self.storage
        if self.is_storage_offline:
            sample.metrics[STORAGE_OFFLINE] = OFFLINE
        if bulk := self.host.pools.get(BULK):
            storage = bulk.storage and f"{bulk.storage}-{BULK}"
            measured = PoolSample(storage=storage, total_gb=8, foreign_gb=0)
            if bulk.is_offline:
                measured = PoolSample(storage=storage, offline=OFFLINE)
            sample.metrics["storage_pools"] = {BULK: asdict(measured)}
        sample.hardware = self.host.offer
        return sample

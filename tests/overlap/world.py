"""One simulated cluster: the real control plane, its nodes, and the only sources of time and chance."""

import itertools
import os
import random
import sqlite3
import tempfile
import uuid
from collections import defaultdict
from collections.abc import Callable, Collection
from dataclasses import replace
from functools import cache, partial
from pathlib import Path

import fleet
from fleet.config import load_settings
from fleet.ledger import takeovers
from fleet.ledger.plan import Takeover
from fleet.model.disks import DEFAULT_POOL
from fleet.model.errors import WorkerSilent
from fleet.queue.jobs import NOTICE, WakeUp
from fleet.services.base.configuration import Configuration
from fleet.services.base.context import Context
from fleet.services.base.failing import FailingNodes
from fleet.services.base.guest_cache import GuestCache
from fleet.services.base.namespace_limits import NamespaceLimits
from fleet.services.base.neighbours import NeighbourCache
from fleet.services.base.view_cache import ViewCache
from fleet.services.operations.creation.wait_queue import WaitQueue
from fleet.services.runtime.reconciler import Leadership, Reconciler
from tests.overlap.announced_losses import AnnouncedLosses
from tests.overlap.daemons import Node
from tests.overlap.hosts import Host
from tests.overlap.invariants import Invariants
from tests.overlap.ledger import Clock, Dump, MemoryDatabase
from tests.overlap.pools import Folder, Pool
from tests.overlap.processes import Process

RENAMED = "-renamed"  # a rename adds or removes this, and steps know an instance by its name without it
_NAME = f"replace(replace(i.name, '{RENAMED}', ''), '{takeovers.SUFFIX}', '')"
_IN_MEMORY = "/dev/shm" if os.access("/dev/shm", os.W_OK) else None  # the store syncs each file
_settings = cache(partial(load_settings, None, {"FLEET_CONFIG": "/dev/null"}))


class World:
    def __init__(self) -> None:
        self.clock = Clock()
        self.db = MemoryDatabase(self.clock)
        self.nodes: dict[str, Node] = {}
        self.paused_by_operator: set[str] = set()  # uuids
        self.uuids: dict[str, str] = {}  # of the instances, by name
        self.imports: dict[str, tuple[Takeover, int]] = {}  # by name, with the starts that the guest has had
        self.instances_max = 4  # random steps create no more
        self.steps = 0  # commands and single calls; the invariants are checked after each
        self.backup: Dump | None = None
        self.was_restored = False  # the ledger has gone back to its backup, or a host has lost guests
        self.has_only_lost_guests = False
        self._random = random.Random(0)
        self.storages: dict[tuple[str, str], dict[str, Folder]] = defaultdict(dict)  # by pool, and storage or host
        self._hosts: dict[str, Host] = {}
        self._numbers = itertools.count(1)
        self._running: Process | None = None
        self._files = tempfile.TemporaryDirectory(prefix="overlap-", dir=_IN_MEMORY)  # for snapshots
        self.start_control_plane()
        self.losses = AnnouncedLosses(self)
        self.invariants = Invariants(self)

    def start_control_plane(self) -> None:
        """Its processes begin with empty caches."""
        settings = replace(
            _settings(),
            snapshots_path=f"{self._files.name}/store",
            snapshots_reservation_gb=0,
            blobs_path=f"{self._files.name}/blobs",
        )
        configuration = Configuration(self.db, self.clock, _settings())
        views = ViewCache(self.db, configuration, self.clock, self.new_uuid)
        self.ctx = Context(
            settings=settings,
            database=self.db,
            configuration=configuration,
            views=views,
            neighbours=NeighbourCache(self.db, self.clock),
            guest_cache=GuestCache(self.db, views, self.clock),
            advice_guest_cache=GuestCache(self.db, views, self.clock),
            failing=FailingNodes(self.db, self.clock),
            namespace_limits=NamespaceLimits(self.db, self.clock),
            wake=lambda wake_up: self.put_missing([wake_up]),
            fault=lambda _point: None,
            seed=partial(self._random.getrandbits, 63),
            new_uuid=self.new_uuid,
            elapsed=self.clock,
            sleep=self.clock.sleep,
            uniform=self._random.uniform,
            version=fleet.__version__,
            ask=self._ask,
        )
        self.wait_queue = WaitQueue(self.ctx)
        self.reconciler = Reconciler(self.db, self, configuration, Leadership(self.db, "leader"), monotonic=self.clock)

    def close(self) -> None:
        for node in self.nodes.values():
            node.kill_worker()
        self.db.close()
        self._files.cleanup()

    def add_node(self, name: str, cpus: int, storage: str) -> Node:
        host = Host(
            name=name,
            pools={DEFAULT_POOL: self.pool(name, DEFAULT_POOL, storage)},
            peers=self._hosts,
            numbers=self._numbers,
            poll=self._poll,
            clock=self.clock,
            scratch=Path(self._files.name),
            before_restore=self.invariants.follow_restore,
        )
        self._hosts[host.uri] = host
        self.nodes[name] = Node(self, host, cpus, storage)
        return self.nodes[name]

    def pool(self, host: str, name: str, storage: str) -> Pool:
        return Pool(host, storage, self.storages[name, storage or host])

    @property
    def has_data_disks(self) -> bool:
        """Only the runs with a further pool have any."""
        return any(len(node.host.pools) > 1 for node in self.nodes.values())

    def new_uuid(self) -> str:
        return str(uuid.UUID(int=self._random.getrandbits(128), version=4))

    def wait(self, seconds: float) -> None:
        self.clock.sleep(seconds)
        for node in self.nodes.values():
            node.beat()

    def end_step(self) -> None:
        self.steps += 1
        self.invariants.check()

    # Processes.

    def advance(self, process: Process, stops_before: Callable[[str], bool] | None = None) -> None:
        self._running = process
        try:
            process.advance(stops_before)
        finally:
            self._running = None

    def before(self, call: str) -> None:
        """End the running process's step, and pause it if it has gone far enough."""
        if self._running is not None:
            self.end_step()
            self._running.before(call)

    def _poll(self, doing: str) -> None:
        self.clock.sleep(1)  # the agent asks for a cancel once a second
        self.before(f"hypervisor.{doing}")

    def take_trouble(self, possible: Collection[str]) -> str:
        process = self._running
        if process is None or process.trouble not in possible:
            return ""
        trouble = process.trouble
        process.trouble = ""
        return trouble

    # In place of Redis.

    def put_missing(self, wake_ups: list[WakeUp]) -> int:
        for wake_up in wake_ups:
            if wake_up.operation_uuid != NOTICE:  # it only hastens a round, and the steps decide when those run
                self.node_with(wake_up.node_id).wake_ups[wake_up.operation_uuid] = None
        return len(wake_ups)

    def _ask(self, node_id, question):
        node = self.node_with(node_id)
        if node.worker is None or not node.is_registered:
            raise WorkerSilent(f"the worker of node {node.name} does not answer")
        return node.answer(question)

    # What the steps and the invariants look up.

    def node_with(self, node_id: int) -> Node:
        return next(node for node in self.nodes.values() if node.node_id == node_id)

    def instances(self) -> list[sqlite3.Row]:
        """Of the two columns called `name`, a row gives the first."""
        return self.db.rows(f"SELECT {_NAME} AS name, i.* FROM instances i WHERE state <> 'deleted' ORDER BY 1")

    def operations(self, *states: str) -> list[sqlite3.Row]:
        """Return operations in these states, oldest first. Their `name` is like `a.migrate`."""
        return self.db.rows(
            f"""SELECT o.*, {_NAME} || '.' || o.kind AS name
            FROM operations o JOIN instances i ON i.uuid = o.instance_uuid
            WHERE o.state IN ({", ".join("?" * len(states))}) ORDER BY o.created_at""",
            *states,
        )

    def operation_name(self, operation_uuid: str) -> str:
        """The wake-up after an update names the instance itself."""
        statement = f"""SELECT {_NAME}, o.kind FROM operations o JOIN instances i ON i.uuid = o.instance_uuid
            WHERE o.uuid = ? UNION ALL SELECT {_NAME}, 'record' FROM instances i WHERE uuid = ?"""
        found = self.db.rows(statement, operation_uuid, operation_uuid)
        return ".".join(found[0]) if found else "unknown.work"  # a restored ledger may lack it

    def running_tasks(self) -> list[sqlite3.Row]:
        return self.db.rows("SELECT * FROM tasks WHERE state = 'running' ORDER BY created_at")

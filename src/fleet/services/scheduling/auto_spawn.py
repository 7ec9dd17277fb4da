"""Auto-spawn: a refused create asks for a node, and the leading reconciler calls the provider.

The state `running` is committed before the call, and a call is never repeated. A crash can therefore delay a node, but
it cannot order a second one.
"""

from dataclasses import replace
from threading import Thread
from typing import Final

from fleet.ledger.claims import claim_headroom
from fleet.ledger.nodes import node_registry, spawns
from fleet.ledger.nodes.spawns import PENDING_SECONDS, Spawn, SpawnState
from fleet.model.capacity.admission import NAMESPACE_STAGES
from fleet.model.instances.request_traits import Role
from fleet.model.nodes.node import NodeState
from fleet.model.request import PlacementRequest, fields_with, parse_stored_request
from fleet.placement.explain.rehearsal import Scenario
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.node_pools import SpawnPool, full_pool, is_too_small, lacks_only_reserve
from fleet.services.base.context import Context
from fleet.services.inventory import providers
from fleet.telemetry import get_logger, logged_errors

POLL_SECONDS: Final = 1.0
RUNNING_SECONDS: Final = providers.SECONDS_MAX + 30  # leaves the provider's thread time to report its own time-out
UNSUITABLE_SECONDS: Final = 86_400  # the provider would only deliver the same kind of node again
_STORED: Final = set(fields_with(Role.SIZE, Role.NODE_KIND))

_log = get_logger(__name__)


def request_node(ctx: Context, request: PlacementRequest, frame: FleetColumns) -> bool:
    """Ask for a node if the refused request proves its pool full. A failure does not change the caller's answer.

    True: the pool takes no further request now, whatever its size.
    """
    db = ctx.database
    config = frame.config
    pool = full_pool(request, frame) if config.auto_spawn else None
    if pool is None:
        return False
    with logged_errors(_log, "spawn.not_requested"):
        if last := spawns.blocking(db, pool):
            node = node_registry.get(db, last.node) if last.node and last.state is SpawnState.FAILED else None
            if node is None or not spawns.used_since(db, node.node_id, last.requested_at_us):
                return True
            # The last node did not suit one request. That must not block the smaller ones, which have filled it.
            if is_too_small(node.name, request, frame):
                return False
        payer = claim_headroom.headroom_of(db, request.namespace or "", config)
        denials = Scenario(request=request, frame=frame, seed=0, payer=payer).denials(None)
        if any(denial.stage in NAMESPACE_STAGES for denial in denials):
            return False
        recent = spawns.recent_nodes(db, pool, dedicated=config.dedicated_sleepy_nodes)
        if all(node.state is NodeState.ACTIVE for node in recent):
            stored = request.model_dump(mode="json", include=_STORED, exclude_defaults=True)
            spawns.request(db, ctx.new_uuid(), pool, stored, replaces=last.id if last else "")
    return True


class Spawner:
    def __init__(self, ctx: Context) -> None:
        self._ctx = ctx
        self._db = ctx.database
        self.calls: dict[str, Thread] = {}  # by the id of the request

    def advance(self) -> None:
        self.calls = {key: call for key, call in self.calls.items() if call.is_alive()}
        for spawn in spawns.listing(self._db):
            # One request must not stop the reconciler.
            with logged_errors(_log, "spawn.postponed", "spawn.step_failed", id=spawn.id):
                match spawn.state:
                    case SpawnState.REQUESTED:
                        self._start(spawn)
                    case SpawnState.RUNNING if spawn.overdue:
                        self._fail(spawn, "the provider did not answer in time; check whether it created a machine")
                    case SpawnState.RUNNING if spawn.id not in self.calls:
                        self._recover(spawn)
                    case SpawnState.BOOTING:
                        self._check_node(spawn)

    def _start(self, spawn: Spawn) -> None:
        if spawn.overdue:
            spawns.change(self._db, spawn, SpawnState.CANCELLED, error="too old")
        elif not self._ctx.configuration().auto_spawn:
            spawns.change(self._db, spawn, SpawnState.CANCELLED, error="AUTO_SPAWN is off")
        elif not self._is_full(spawn):
            spawns.change(self._db, spawn, SpawnState.CANCELLED, error="the pool is no longer full")
        elif spawns.change(self._db, spawn, SpawnState.RUNNING, RUNNING_SECONDS):
            self._ctx.fault("reconciler_after_spawn_commit_before_provider")
            running = replace(spawn, state=SpawnState.RUNNING)
            self.calls[spawn.id] = Thread(target=self._call, args=(running,), name="provider", daemon=True)
            self.calls[spawn.id].start()

    def _call(self, spawn: Spawn) -> None:
        with logged_errors(_log, "spawn.result_not_stored", id=spawn.id):
            size = parse_stored_request(spawn.request).amounts(self._ctx.configuration().instance_overhead_mb)
            need = {"cpus": size.cpus, "memory_mb": size.memory_mb, "disk_gb": size.disk_gb}
            try:
                node = providers.create_node(
                    self._ctx.settings.spawn_command, {"arch": spawn.arch, "pool": spawn.pool, **need}
                )
            except Exception as error:  # noqa: BLE001 - an entry point may raise anything
                self._fail(spawn, str(error) or repr(error))
            else:
                self._ctx.fault("reconciler_after_provider_before_commit")
                spawns.change(self._db, spawn, SpawnState.BOOTING, PENDING_SECONDS, node=node)

    def _recover(self, spawn: Spawn) -> None:
        """The provider's answer may be lost, so take the first node that has joined the pool since the request."""
        dedicated = self._ctx.configuration().dedicated_sleepy_nodes
        for node in spawns.recent_nodes(self._db, SpawnPool(spawn.arch, spawn.pool), dedicated=dedicated):
            if node.registered_at_us >= spawn.requested_at_us:
                spawns.change(self._db, spawn, SpawnState.BOOTING, PENDING_SECONDS, node=node.name)
                return

    def _check_node(self, spawn: Spawn) -> None:
        node = node_registry.get(self._db, spawn.node or "")
        if node is None or node.state is not NodeState.ACTIVE:
            if spawn.overdue:
                self._fail(spawn, f"node {spawn.node} is not active after {PENDING_SECONDS} s", 0)
        elif self._is_full(spawn) and not self._helps(spawn, node.node_id, node.name):
            self._fail(spawn, f"node {node.name} cannot take the instance that it was ordered for", UNSUITABLE_SECONDS)
        else:
            spawns.change(self._db, spawn, SpawnState.READY)

    def _helps(self, spawn: Spawn, node_id: int, node: str) -> bool:
        """Return whether more nodes like this one would let the instance fit."""
        request = parse_stored_request(spawn.request)
        frame = self._ctx.views.peek().frame
        if is_too_small(node, request, frame):
            return False
        return lacks_only_reserve(node, request, frame) or spawns.used_since(self._db, node_id, spawn.requested_at_us)

    def _is_full(self, spawn: Spawn) -> bool:
        self._ctx.views.refresh()
        return full_pool(parse_stored_request(spawn.request), self._ctx.views.peek().frame) is not None

    def _fail(self, spawn: Spawn, error: str, pause_seconds: int = PENDING_SECONDS) -> None:
        spawns.change(self._db, spawn, SpawnState.FAILED, pause_seconds, error=error)

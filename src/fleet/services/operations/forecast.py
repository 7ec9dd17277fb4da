"""Dry runs of migrations. They write nothing, and each sees the effect of the earlier ones."""

from collections.abc import Sequence
from dataclasses import replace

from fleet.ledger.records.instances import InstanceView
from fleet.model.request import PlacementRequest, Reason
from fleet.placement.choice import best_node
from fleet.placement.explain.what_if import with_arrival
from fleet.placement.instances import InstanceIndex
from fleet.placement.pipeline import decide
from fleet.placement.snapshot import Snapshot
from fleet.services.base.context import Context
from fleet.services.operations.migrate import allowed_destinations
from fleet.services.scheduling.place import Refusal
from fleet.services.scheduling.reschedule import ChargedInstance, move_request


class Forecast:
    def __init__(self, ctx: Context) -> None:
        self._ctx = ctx
        self._began = ctx.elapsed()
        self._frame = ctx.snapshots.peek().frame
        self._moved: dict[str, str] = {}

    def migrate(
        self, instance: InstanceView, node: str | None = None, *, among: Sequence[str] | None = None
    ) -> str | Refusal:
        """Return the destination that `begin_migration` would choose, or raise what it would raise."""
        ctx = self._ctx
        destinations = allowed_destinations(ctx, instance, node, among)
        current, request = move_request(ctx, instance.uuid, Reason.MIGRATE, node=node, destinations=destinations)
        return self.move(current, request)

    def move(self, current: ChargedInstance, request: PlacementRequest) -> str | Refusal:
        ctx = self._ctx
        instance = current.instance
        seen = ctx.neighbours.seen(self._frame, request, fresh_since=self._began) or InstanceIndex()
        neighbours = InstanceIndex(
            replace(other, node=self._moved.get(other.uuid, other.node)) for other in seen.values()
        )
        decision = decide(request, Snapshot(self._frame.with_instances(neighbours)), ctx.seed())
        if decision.refused:
            return Refusal.of(decision)
        at = best_node(decision, ctx.failing.last())
        held = current.charge
        source = self._frame.nodes.by_id[current.charge.node_id]
        self._frame = with_arrival(self._frame, source, at, held.amounts, held.gpus, sleepy=held.sleepy)
        self._moved[instance.uuid] = self._frame.nodes.names[at]
        return self._moved[instance.uuid]

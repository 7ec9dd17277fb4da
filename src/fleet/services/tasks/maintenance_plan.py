"""Planning a maintenance on the fleet as the ledger has it: who cannot move, the waves, and their drains."""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace

from fleet.ledger.db.row_by_row import chunks
from fleet.ledger.records import instances
from fleet.ledger.records.instances import InstanceView
from fleet.model.access.actor import UNKNOWN
from fleet.model.errors import Conflict
from fleet.model.lifecycle import InstanceState
from fleet.model.tasks.task import PARALLEL, Task, TaskKind
from fleet.model.tasks.task_params import DrainDetails, WaveMoveDetails
from fleet.placement.moves.waves import Apart, Wave, Waves
from fleet.services.base.context import Context
from fleet.services.base.guest_cache import GuestReader
from fleet.services.operations.moves.migration_destinations import allowed_destinations
from fleet.services.tasks import drain, restart_plan, steps
from fleet.services.tasks.planned_moves import PlacedInstances, readings


@dataclass(frozen=True, slots=True)
class Unmovable:
    uuid: str
    name: str
    namespace: str
    node: str
    why: str
    is_off: bool


class Planner:
    """Reads the whole fleet once, and writes nothing. Each wave that it plans follows the ones before."""

    def __init__(self, ctx: Context, *, ignore_pins: bool = False, ignore_reserve: bool = False) -> None:
        self._ctx = ctx
        self._ignore_pins = ignore_pins
        ctx.views.refresh()
        placed = PlacedInstances(ctx, ctx.views.peek().frame)
        layout = placed.layout
        self._nodes = layout.nodes
        # A drain moves some that a rebalance leaves alone, such as the busy ones.
        doubtful = set(placed.staying)
        group_sizes = Counter(placed.groups.values())
        alone = {node for node, group in placed.groups.items() if group_sizes[group] == 1}
        doubtful |= {guest.record.uuid for guest in layout.residents if guest.broken_pin or guest.record.node in alone}
        reasons = {instance.uuid: self._why_unmovable(instance) for instance in self._read(doubtful)}
        staying = {uuid: why for uuid, why in reasons.items() if why}
        names = {uuid: fields["name"] for uuid, fields in placed.names.items()}
        guests_by_node = None
        if layout.start.config.survive == "node" and not ignore_reserve:
            reader = GuestReader(ctx.database, layout.start)
            reader.read(self._nodes.node_ids)
            guests_by_node = reader.guests_by_node
        self._waves = Waves(
            layout,
            names,
            staying,
            guests_by_node=guests_by_node,
            ignore_pins=ignore_pins,
            off=placed.off,
            readings=readings(ctx, layout.start),
            failing=ctx.failing.last(),
        )

    def unmovable(self, nodes: Iterable[str]) -> list[Unmovable]:
        reasons = {uuid: why for node in self._known(nodes) for uuid, why in self._waves.unmovable(node).items()}
        found = [
            Unmovable(guest.uuid, guest.name, guest.namespace, guest.node or "", reasons[guest.uuid], guest.is_off)
            for guest in self._read(reasons)
        ]
        return sorted(found, key=lambda guest: (guest.node, guest.namespace, guest.name))

    def next_wave(
        self, waiting: Sequence[str], size: int, held: Collection[str] = (), apart: Apart | None = None
    ) -> Wave:
        """Unmovable guests stay, and hold back no node. A node stays open while an evacuation needs its room."""
        needed = sorted(restart_plan.needed_nodes(self._ctx).intersection(waiting))
        wave = self._waves.next(self._known(waiting), size, {*held, *needed}, apart)
        wave.blocked.update(dict.fromkeys(needed, restart_plan.EVACUATION_FIRST))
        wave.blocked.update({node: "it was removed" for node in waiting if node not in self._nodes.index})
        return wave

    def forecast(self, waiting: Sequence[str], size: int, apart: Apart | None = None) -> list[Wave]:
        return list(self._waves.all(self._known(waiting), size, apart))

    def drain_of(self, wave: Wave, node: str) -> Task:
        """Return the drain of a node of the wave, ready to be stored. It leaves stopped and unmovable guests alone."""
        staying = self._waves.unmovable(node)
        details = DrainDetails(parallel=PARALLEL, ignore_pins=self._ignore_pins, staying=sorted(staying))
        task = Task(kind=TaskKind.DRAIN, node=node, details=details.stored(), by=UNKNOWN)
        residents = drain.leaving(self._ctx, task, self._nodes.node_ids[self._nodes.index[node]])
        moves = []
        for move in steps.new_moves(task, residents):
            destination = wave.destinations.get(move.instance_uuid)
            moves.append(replace(move, destination=destination, details=WaveMoveDetails(planned=destination).stored()))
        return replace(task, moves=tuple(moves))

    def _known(self, nodes: Iterable[str]) -> list[str]:
        return [node for node in nodes if node in self._nodes.index]

    def _read(self, uuids: Collection[str]) -> Iterator[InstanceView]:
        for chunk in chunks(sorted(uuids), steps.INSTANCES_PER_READ):
            for instance in instances.listing(self._ctx.database, None, len(chunk), uuids=chunk):
                yield instance.after_rescue()

    def _why_unmovable(self, instance: InstanceView) -> str | None:
        if instance.is_on_pin and not self._ignore_pins:
            outlook = (
                "it stays there while it is stopped" if instance.is_off else "--ignore-pins moves it away and back"
            )
            return f"the instance is pinned to node {instance.pin}; {outlook}"
        if instance.state in {InstanceState.CREATING, InstanceState.DELETING}:  # its drain waits for the result
            instance = replace(instance, state=InstanceState.RUNNING)
        try:
            allowed_destinations(self._ctx, instance.without_pin() if self._ignore_pins else instance, None, None)
        except Conflict as error:
            return error.detail
        if instance.request.get("gpus"):
            return "the instance has GPUs, and stays on its node while it is stopped"
        return None

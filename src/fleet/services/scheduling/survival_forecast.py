"""The proof of `SURVIVE=node` for advice. It writes nothing, and also judges a fleet that a remedy has changed."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace

from fleet.model.scheduling.decision import Decision
from fleet.placement.explain.rehearsal import Survival
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.moves.guests_by_node import Guest, GuestsByNode
from fleet.placement.moves.layout import PlannedMove
from fleet.placement.moves.margins import Margins
from fleet.placement.trace import DecisionTrace
from fleet.services.base.context import Context
from fleet.services.base.guest_cache import GuestReader
from fleet.services.scheduling import survival_proof
from fleet.services.scheduling.survival_proof import PLANNING_SECONDS, REFUSALS, Growing, Unproven


@dataclass(frozen=True, slots=True)
class SurvivalForecast:
    """All its proofs together have the time of one request."""

    ctx: Context
    present: FleetColumns
    began: float
    earlier: tuple[Growing, ...] = ()  # new instances that only the frames of the decisions have
    moves: Sequence[PlannedMove] = ()  # made only in those frames, too

    def __call__(self, decision: Decision, at: int) -> Survival:
        trace = decision.evidence
        assert isinstance(trace, DecisionTrace)
        if not survival_proof.is_needed(trace.query, trace.frame):
            return Survival()
        lock = self.ctx.advice_guest_cache.lock
        seconds_left = self.began + PLANNING_SECONDS - self.ctx.elapsed()
        if seconds_left <= 0 or not lock.acquire(timeout=seconds_left):
            return _refusal(Unproven.LATE)
        try:
            return self._prove(trace.frame, self._growing(decision, at))
        finally:
            lock.release()

    def with_placed(self, decision: Decision, at: int) -> "SurvivalForecast":
        return replace(self, earlier=(*self.earlier, self._growing(decision, at)))

    def _growing(self, decision: Decision, at: int) -> Growing:
        trace = decision.evidence
        assert isinstance(trace, DecisionTrace)
        query = trace.query
        own_uuid = None if query.is_fork else query.request.instance
        body = query.request.model_dump(mode="json", exclude_defaults=True)
        return Growing.of(decision, at, own_uuid or f"new-{len(self.earlier)}", body, query.amounts)

    def _prove(self, frame: FleetColumns, growing: Growing) -> Survival:
        cache = self.ctx.advice_guest_cache
        cache.update(self.present, growths=1, exact_since=self.began)
        reader = cache.reader
        arrivals = survival_proof.arrivals_of(reader, [*self.earlier, growing])
        only_adds_guests = growing.from_node is None and not self.moves
        if arrivals and only_adds_guests and cache.margins.are_ample(arrivals):
            return Survival()
        if reader.guests_by_node.origins.keys() - frame.nodes.index.keys():  # a node has just been registered
            return _refusal(Unproven.LATE)
        if frame.config.enforces_rules != self.present.config.enforces_rules:  # the cached guests have the old rules
            reader = GuestReader(self.ctx.database, frame)
            reader.read(frame.nodes.node_ids)

        guests_by_node = reader.guests_by_node
        assumed = self._assumed_guests(reader)
        with self._with_nodes_of(frame, guests_by_node, growing), guests_by_node.assuming(assumed):
            margins = cache.margins if frame is self.present else Margins(guests_by_node, lambda: frame)
            arrivals = survival_proof.arrivals_of(reader, [growing])
            stranding = survival_proof.try_out(self.ctx, margins, arrivals, self.began)
        if stranding is None:
            return _refusal(Unproven.LATE)
        if stranding.newly:
            return _refusal(Unproven.STRANDS_ITSELF if growing.uuid in stranding.newly else Unproven.STRANDS_ANOTHER)
        return Survival(warnings=survival_proof.warnings_of(survival_proof.events_of(stranding, [growing])))

    def _assumed_guests(self, reader: GuestReader) -> dict[str, list[Guest]]:
        """Return the guests of the nodes that `earlier` and `moves` change."""
        present = reader.guests_by_node.guests
        assumed: dict[str, list[Guest]] = {}

        def guests_of(node: str) -> list[Guest]:
            return assumed.setdefault(node, list(present.get(node, ())))

        for arrival in survival_proof.arrivals_of(reader, self.earlier):
            guests_of(arrival.guest.home).append(arrival.guest)
        for move in self.moves:
            for guest in present.get(move.source, ()):
                if guest.uuid == move.instance and move.destination in reader.guests_by_node.origins:
                    guests_of(move.source).remove(guest)
                    guests_of(move.destination).append(replace(guest, home=move.destination))
        return assumed

    @contextmanager
    def _with_nodes_of(self, frame: FleetColumns, guests_by_node: GuestsByNode, growing: Growing) -> Iterator[None]:
        """A new node is of the same kind as the instance's own, or else real if any is. It shares no storage."""
        known = guests_by_node.abilities
        if frame.nodes is self.present.nodes or not known:
            yield
            return
        node_index = guests_by_node.node_index
        example = known.get(growing.from_node or "") or max(known.values(), key=lambda node: node.has_worker)
        new = [
            replace(example, node_id=-1 - at, name=name, storage="", shared_pools=frozenset())
            for at, name in enumerate(frame.nodes.names)
            if name not in known
        ]
        guests_by_node.declare([*known.values(), *new], frame.nodes)
        try:
            yield
        finally:
            guests_by_node.declare(list(known.values()), node_index)


def _refusal(why: Unproven) -> Survival:
    return Survival(REFUSALS[why], is_late=why is Unproven.LATE)

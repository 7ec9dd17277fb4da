"""What the steps of `admission.grow` return for one growth. Each value is frozen, and is the input of later steps.

| steps  | value         | says                                                              |
|--------|---------------|-------------------------------------------------------------------|
| 1      | `NodeCharged` | the node has the growth, and what was read under its lock         |
| 3      | `Supplied`    | what the growth has got from the node's supplies                  |
| 1 to 3 | `Admission`   | both, and the rules that it breaks: all that its rows are made of |
| 6, 7   | `Payment`     | who has paid                                                      |
"""

from collections import Counter
from dataclasses import dataclass, replace
from typing import Any, NamedTuple

from fleet.ledger.capacity import charges, locked_neighbours
from fleet.ledger.capacity.storages import Mount
from fleet.ledger.plan import AddCharge, Growth, Plan, ReserveCharge, ResizeCharge
from fleet.ledger.records.events import Event
from fleet.model.access.actor import FLEET
from fleet.model.capacity.admission import NOTHING, Admitted, Charge
from fleet.model.capacity.resources import Amounts, DimensionFigure
from fleet.model.capacity.supply import Holding, totals_of
from fleet.model.hardware.gpu_inventory import GPUS, is_gpu
from fleet.model.hardware.hardware import exclusive_of
from fleet.model.scheduling.neighbour_rules import Break


@dataclass(frozen=True, slots=True, eq=False, kw_only=True)
class NodeCharged:
    plan: Plan
    claim: str | None  # that of its namespace; it pays only a first charge
    may_have_quota: bool
    may_be_watched: bool  # a constraint of another instance may refer to its tags
    has_row: bool  # false: the statement matched no capacity row, so the node's counters are unchanged
    mount: Mount | None  # None: the node has local disks

    @property
    def has_rules_to_check(self) -> bool:
        guards = self.plan.guards
        return self.may_be_watched or (guards is not None and guards.rules is not None)

    @property
    def is_guarded(self) -> bool:
        """An unsized node is in no total, so no guard of the cluster can apply to it."""
        return self.plan.guards is not None and self.has_row


@dataclass(frozen=True, slots=True, kw_only=True)
class Supplied:
    holdings: tuple[Holding, ...] = ()  # of its new charge
    lost: Amounts = NOTHING  # of the node's limits, because it locks memory
    lost_for_good: Amounts = NOTHING  # the part of a guarded loss that outlasts a move
    gpu_uuids: tuple[str, ...] = ()
    events: tuple[Event, ...] = ()


class Payment(NamedTuple):
    claim: str | None = None  # None: the cluster
    over: tuple[DimensionFigure, ...] = ()  # where an advisory claim is now exceeded


@dataclass(frozen=True, slots=True, eq=False, kw_only=True)
class Admission:
    node: NodeCharged
    breaks: tuple[Break, ...]  # constraints of other instances
    supplied: Supplied
    before: Charge | None = None  # its primary charge, unless this is its first

    @property
    def plan(self) -> Plan:
        return self.node.plan

    @property
    def growth(self) -> Growth:
        return self.node.plan.growth

    @property
    def is_claim_hard(self) -> bool:
        return self.plan.guards is not None and self.plan.guards.claim_hard

    @property
    def keeps_reserve(self) -> bool:
        return self.plan.guards is not None and self.plan.guards.keep_reserve and self.node.has_row

    @property
    def held(self) -> tuple[Holding, ...]:
        """What the instance has before this growth, without GPUs."""
        return self.before.holdings if self.before else ()

    @property
    def exclusive_before(self) -> Amounts:
        return self.before.exclusive if self.before else NOTHING

    @property
    def exclusive(self) -> Amounts:
        """What a claim counts afterwards, beyond what is paid. During a move it counts the larger size, once."""
        growth = self.growth
        if isinstance(growth, ResizeCharge) and not growth.sets_resources:
            return self.exclusive_before
        own = exclusive_of(self.supplied.holdings) if self.supplied.holdings else NOTHING
        if isinstance(growth, ReserveCharge) and self.before:
            return self.before.size.at_least(growth.amounts + own) - self.before.amounts.at_least(growth.amounts)
        return own

    @property
    def added_resources(self) -> Counter[str]:
        """What the instance holds more than before, by resource. Only a first charge adds GPUs."""
        added = totals_of(self.supplied.holdings) - totals_of(self.held)
        if not isinstance(self.growth, AddCharge):
            del added[GPUS]
        return added

    def charge_values(self) -> dict[str, Any]:
        """Return the values for the row in `charges`."""
        growth = self.growth
        exclusive = self.exclusive
        gpus = [holding for holding in self.supplied.holdings if is_gpu(holding.name)]
        return {
            **growth.added.as_dict(),
            "instance_uuid": growth.instance_uuid,
            "namespace": growth.namespace,
            "node_id": growth.node_id,
            "sleepy": growth.sleepy,
            "settled": growth.settled,
            "settles_in_us": growth.settles_in_seconds * 1_000_000 if isinstance(growth, AddCharge) else 0,
            "holdings": charges.holdings_column(self.supplied.holdings),
            "exclusive_cpus": exclusive.cpus,
            "exclusive_memory_mb": exclusive.memory_mb,
            "gpus": sum(holding.amount for holding in gpus),
            "gpus_counted": sum(holding.amount for holding in gpus if not holding.part),
            "gpu_kind": growth.gpus.kind,
            "gpu_profile": growth.gpus.profile,
        }

    def plan_with_events(self) -> Plan:
        """Return the plan with the events about its GPUs, and about the constraints that it breaks."""
        if not (self.supplied.events or self.breaks):
            return self.plan
        growth = self.growth
        events = [*self.supplied.events, *self.plan.events]
        if self.breaks:
            assert growth.arrival is not None, "only tags can break a constraint"
            name = self.plan.instance.request.name if self.plan.instance else growth.arrival.name
            events += locked_neighbours.events_of(growth.instance_uuid, name, self.breaks, by=FLEET)
        return replace(self.plan, events=tuple(events))

    def outcome(self, payment: Payment, over_resources: tuple[DimensionFigure, ...]) -> Admitted:
        return Admitted(
            node_id=self.growth.node_id,
            payer=payment.claim,
            over_claim=payment.over + over_resources,
            unguarded=not self.node.has_row,
            gpu_uuids=self.supplied.gpu_uuids,
            breaks=self.breaks,
        )

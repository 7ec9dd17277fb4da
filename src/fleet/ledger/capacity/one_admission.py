"""The state of one growth in `admission.grow`, and the steps that are the same alone and in a batch."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from sqlalchemy import Connection

from fleet.ledger.capacity import charges, cluster, holdings, locked_memory, locked_neighbours, locked_rules, payer
from fleet.ledger.capacity.holdings import LockedStocks
from fleet.ledger.capacity.rule_scope import Change, RuleScope
from fleet.ledger.capacity.totals import TotalsChange
from fleet.ledger.db.statements import Sql
from fleet.ledger.nodes import node_rows
from fleet.ledger.plan import AddCharge, Growth, Plan, ReserveCharge, ResizeCharge
from fleet.ledger.records.events import Event
from fleet.model.admission import NOTHING, Admitted, Charge, Refused, Stage
from fleet.model.gpu_inventory import GPUS, is_gpu, uuids_of
from fleet.model.hardware import exclusive_of, locked_mb_of
from fleet.model.resources import Amounts
from fleet.model.stock import Stock
from fleet.model.supply import Holding, only_shared, totals_of, use_of


class Admission:
    """One growth on its way through the steps: what they have found, and its result so far."""

    def __init__(self, plan: Plan) -> None:
        growth = plan.charge
        guards = plan.guards
        assert isinstance(growth, Growth)
        self.plan = plan
        self.growth = growth
        self.guards = guards
        self.result = Admitted(growth.node_id)
        self.claim: str | None = None
        self.may_be_watched = growth.arrival is not None  # a constraint of another instance may refer to its tags
        self.on_shared_storage = False
        self.before: Charge | None = None  # its primary charge, unless this is its first
        self.holdings: tuple[Holding, ...] = ()  # of its new charge
        self.lost = NOTHING  # of the node's limits, because it locks memory
        self.lost_for_good = NOTHING  # the part of a guarded loss that outlasts a move

    def node_values(self) -> dict[str, Any]:
        """Return the values for the statement that charges the node."""
        growth = self.growth
        guards = self.guards
        return {
            **growth.added.as_dict(),
            "node_id": growth.node_id,
            "sleepy": growth.sleepy,
            "demand": growth.demand,
            "schedulings": growth.schedulings,
            "unchecked": growth.unchecked_up_to,
            "shared": 0,  # matches no node with shared storage, so nothing can bypass the storage's guard
            "target_load": guards and guards.target_load,
            "sample_age_max_us": guards and guards.sample_age_max_seconds * 1_000_000,
        }

    def charge_values(self) -> dict[str, Any]:
        """Return the values for the row in `charges`."""
        growth = self.growth
        exclusive = self.exclusive
        gpus = [holding for holding in self.holdings if is_gpu(holding.name)]
        return {
            **growth.added.as_dict(),
            "instance_uuid": growth.instance_uuid,
            "namespace": growth.namespace,
            "node_id": growth.node_id,
            "sleepy": growth.sleepy,
            "settled": growth.settled,
            "settles_in_us": growth.settles_in_seconds * 1_000_000 if isinstance(growth, AddCharge) else 0,
            "holdings": charges.holdings_column(self.holdings),
            "exclusive_cpus": exclusive.cpus,
            "exclusive_memory_mb": exclusive.memory_mb,
            "gpus": sum(holding.amount for holding in gpus),
            "gpus_counted": sum(holding.amount for holding in gpus if not holding.part),
            "gpu_kind": growth.gpus.kind,
            "gpu_profile": growth.gpus.profile,
        }

    @property
    def cluster_statement(self) -> Sql:
        # An unsized node is in no total, so the cluster's guard cannot apply to it.
        return payer.CLUSTER_FORCED if self.guards is None or self.result.unguarded else payer.CLUSTER_GUARD

    @property
    def has_rules_to_check(self) -> bool:
        return self.may_be_watched or (self.guards is not None and self.guards.rules is not None)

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
        own = exclusive_of(self.holdings) if self.holdings else NOTHING
        if isinstance(growth, ReserveCharge) and self.before:
            return self.before.size.at_least(growth.amounts + own) - self.before.amounts.at_least(growth.amounts)
        return own

    @property
    def added_resources(self) -> Counter[str]:
        """What the instance holds more than before, by resource. Only a first charge adds GPUs."""
        added = totals_of(self.holdings) - totals_of(self.held)
        if not isinstance(self.growth, AddCharge):
            del added[GPUS]
        return added

    @property
    def keeps_reserve(self) -> bool:
        return self.guards is not None and self.guards.keep_reserve and not self.result.unguarded

    def as_change(self, conn: Connection) -> Change:
        return locked_rules.change_of(conn, self.plan, may_be_watched=self.may_be_watched)

    def check_rules(self, rule_scope: RuleScope, change: Change) -> locked_rules.Refusal | None:
        """Return why the instance may not come to its node. Otherwise note the constraints of others that it breaks."""
        verdict = locked_rules.judge(rule_scope, change, self.growth.arrival)
        if not isinstance(verdict, tuple):
            return verdict
        if verdict:
            about_breaks = locked_neighbours.events_of(change.uuid, change.name, verdict)
            self.plan = replace(self.plan, events=(*self.plan.events, *about_breaks))
            self.result = replace(self.result, breaks=verdict)
        return None

    def read_charge(self, conn: Connection) -> None:
        """Read what the instance has so far. A move does not lock its source, so `moves.begin` compares this again."""
        if not isinstance(self.growth, AddCharge):
            self.before = next(iter(charges.of_instance(conn, self.growth.instance_uuid, "primary")), None)

    def take_supplies(self, conn: Connection, stocks: LockedStocks, totals: TotalsChange) -> Refused | None:
        """Step 3. A growth without guards records a fact, so it goes above a count, or on without its GPUs."""
        growth = self.growth
        needs = growth.needs
        in_place = isinstance(growth, ResizeCharge)
        if isinstance(growth, ResizeCharge) and not growth.sets_resources:
            return None
        if not needs and not (self.before and (self.held or self.before.gpus.count)):
            return None
        stock = stocks.of_node(growth.node_id)
        usable = self.held if in_place else stock.reachable(self.held)
        is_guarded = self.guards is not None
        chooses_anew = isinstance(growth, ResizeCharge) and growth.chooses_anew
        chosen = stock.fit_anew(needs, usable) if chooses_anew else stock.fit(needs, usable)
        if chosen is None and is_guarded:
            return self._short_of_supplies(stock, usable)
        if chosen is None:
            chosen = stock.overdraw(needs, usable)
        if refused := self._weigh_locked_memory(conn, chosen, usable):
            return refused
        before = use_of([(growth.node_id, self.held if in_place else only_shared(self.held))])
        if not stocks.take(growth.node_id, growth.instance_uuid, chosen, before, guarded=is_guarded):
            return self._short_of_supplies(stock, usable)
        locked_memory.lower_limit(conn, growth.node_id, self.lost.memory_mb, totals)
        self.holdings = chosen
        if self.before and not isinstance(growth, ReserveCharge):  # the new holdings replace the old ones
            old = before if in_place else holdings.use_by(conn, [self.before])
            holdings.give_back(conn, growth.instance_uuid, old - use_of([(growth.node_id, chosen)]))
        if growth.gpus.count and not in_place:
            self._note_gpus()
        return None

    def _short_of_supplies(self, stock: Stock, usable: Sequence[Holding]) -> Refused:
        figures = tuple(stock.figure(need, usable) for need in stock.applicable(self.growth.needs))
        exceeded = [figure for figure in figures if figure.exceeded] or figures
        return Refused(self.growth.node_id, Stage.GPU if exceeded[0].dimension == GPUS else Stage.RESOURCES, figures)

    def _weigh_locked_memory(
        self, conn: Connection, chosen: Sequence[Holding], replaced: Sequence[Holding]
    ) -> Refused | None:
        """Note how far the node's memory limit falls. Step 1 could not know that, so compare its use once more."""
        node_id = self.growth.node_id
        lost_mb = locked_memory.loss_mb(conn, node_id, locked_mb_of(chosen) - locked_mb_of(replaced))
        self.lost = Amounts(memory_mb=lost_mb)
        node = node_rows.lock(conn, node_id) if lost_mb > 0 and self.guards is not None else None
        if node is None:
            return None
        # A move gets back on its source what it has locked there.
        lasting_mb = locked_memory.loss_mb(conn, node_id, locked_mb_of(chosen) - locked_mb_of(self.held))
        self.lost_for_good = Amounts(memory_mb=max(0, lasting_mb))
        added = Amounts(memory_mb=self.growth.added.memory_mb)
        figures = cluster.headroom(node, less=added).figures(added + self.lost, grows=True)
        exceeded = tuple(figure for figure in figures if figure.exceeded)
        return Refused(node_id, Stage.NODE, exceeded) if exceeded else None

    def _note_gpus(self) -> None:
        growth = self.growth
        uuids = uuids_of(self.holdings)
        self.result = replace(self.result, gpu_uuids=uuids)
        if GPUS in totals_of(self.holdings):
            counted = growth.gpus.count - len(uuids)
            payload = {"node_id": growth.node_id, "gpu_uuids": list(uuids), "gpus_counted": counted}
            event = Event("instance", growth.instance_uuid, "gpus bound to instance", payload)
        else:
            message = "gpus of an instance are not known where its domain is"
            payload = {"node_id": growth.node_id, "gpus": growth.gpus.count}
            event = Event("instance", growth.instance_uuid, message, payload, "error")
        self.plan = replace(self.plan, events=(event, *self.plan.events))

    def charge_payer(self, conn: Connection) -> None:
        hard = self.guards is not None and self.guards.claim_hard
        self.claim, over = payer.charge(
            conn,
            self.growth,
            self.claim,
            self.cluster_statement,
            hard=hard,
            exclusive_before=self.exclusive_before,
            exclusive=self.exclusive,
        )
        self.result = replace(self.result, payer=self.claim, over_claim=over)

"""The state of one growth in `admission.grow`, and the steps that are the same alone and in a batch."""

from dataclasses import replace
from typing import Any

from sqlalchemy import Connection

from fleet.ledger.capacity import locked_neighbours, locked_rules, payer
from fleet.ledger.capacity.gpus import Stock
from fleet.ledger.capacity.vicinity import Change, Vicinity
from fleet.ledger.db.statements import Sql
from fleet.ledger.plan import AddCharge, Growth, Plan, ResizeCharge
from fleet.ledger.records.events import Event
from fleet.model.admission import Admitted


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
        self.gpus = growth.gpus.count  # of its charge
        self.gpus_counted = 0  # those of them that come from a pool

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
        return {
            **growth.added.as_dict(),
            "instance_uuid": growth.instance_uuid,
            "namespace": growth.namespace,
            "node_id": growth.node_id,
            "sleepy": growth.sleepy,
            "settled": growth.settled,
            "settles_in_us": growth.settles_in_seconds * 1_000_000 if isinstance(growth, AddCharge) else 0,
            "gpus": self.gpus,
            "gpus_counted": self.gpus_counted,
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
    def needs_gpus(self) -> bool:
        return self.growth.gpus.count > 0 and not isinstance(self.growth, ResizeCharge)

    @property
    def keeps_reserve(self) -> bool:
        return self.guards is not None and self.guards.keep_reserve and not self.result.unguarded

    def as_change(self, conn: Connection) -> Change:
        return locked_rules.change_of(conn, self.plan, may_be_watched=self.may_be_watched)

    def check_rules(self, vicinity: Vicinity, change: Change) -> locked_rules.Refusal | None:
        """Return why the instance may not come to its node. Otherwise note the constraints of others that it breaks."""
        verdict = locked_rules.judge(vicinity, change, self.growth.arrival)
        if not isinstance(verdict, tuple):
            return verdict
        if verdict:
            about_breaks = locked_neighbours.events_of(change.uuid, change.name, verdict)
            self.plan = replace(self.plan, events=(*self.plan.events, *about_breaks))
            self.result = replace(self.result, breaks=verdict)
        return None

    def take_gpus(self, stock: Stock) -> bool:
        """Return False if too few are free. A growth without guards records a fact, so it goes on without them."""
        if not self.needs_gpus:
            return True
        growth = self.growth
        uuids = stock.take(growth.node_id, growth.instance_uuid, growth.gpus, growth.gpu_uuids)
        if uuids is not None:
            self.gpus_counted = growth.gpus.count - len(uuids)
            self.result = replace(self.result, gpu_uuids=uuids)
            payload = {"node_id": growth.node_id, "gpu_uuids": list(uuids), "gpus_counted": self.gpus_counted}
            event = Event("instance", growth.instance_uuid, "gpus bound to instance", payload)
        elif self.guards is None:
            self.gpus = 0
            message = "gpus of an instance are not known where its domain is"
            payload = {"node_id": growth.node_id, "gpus": growth.gpus.count}
            event = Event("instance", growth.instance_uuid, message, payload, "error")
        else:
            return False
        self.plan = replace(self.plan, events=(event, *self.plan.events))
        return True

    def charge_payer(self, conn: Connection) -> None:
        hard = self.guards is not None and self.guards.claim_hard
        self.claim, over = payer.charge(conn, self.growth, self.claim, self.cluster_statement, hard=hard)
        self.result = replace(self.result, payer=self.claim, over_claim=over)

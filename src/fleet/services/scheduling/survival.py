"""Proving, outside the transaction, that growth under `SURVIVE=node` strands no instance.

| the growth                              | its proof                    | growths that it may have missed |
|-----------------------------------------|------------------------------|---------------------------------|
| is ample, and takes no scarce room      | the bound, on cached guests  | up to the window                |
| is ample, but takes scarce room         | the losses that it affects   | up to the window                |
| is scarce, or concerns a group of nodes | the losses that it affects   | none                            |

The last two are *tight*: every later proof must have seen them, so they take turns within a process.
`placement/moves/margins.py` explains the bound and its window.
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field, replace
from enum import Enum, auto
from typing import Any, Final, NamedTuple

from fleet.ledger.plan import Growth, Plan, SurvivalProof
from fleet.ledger.records.events import Event
from fleet.model.request import InstanceRequest
from fleet.model.resources import Amounts
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.moves.census import Guest
from fleet.placement.moves.stranding import Arrival, Trial
from fleet.services.base.census import CensusCache
from fleet.services.base.context import Context

PLANNING_SECONDS: Final = 5.0  # for all proofs of one request
UNPROTECTED: Final = "instance could not restart after the loss of its node"
WARNING: Final = "no other node could restart the instance after the loss of its node, despite SURVIVE=node"


class Growing(NamedTuple):
    """An instance as it would be. If it is on some node already, this replaces it."""

    uuid: str
    namespace: str
    node: str
    body: Mapping[str, Any]  # its placement request as JSON
    amounts: Amounts
    from_node: str | None = None


@dataclass(frozen=True, slots=True)
class Proven:
    proof: SurvivalProof
    # The growing instances that are admitted although they are stranded: the node of each, by uuid.
    unprotected: Mapping[str, str] = field(default_factory=dict)

    def added_to(self, plan: Plan) -> Plan:
        assert plan.guards is not None
        assert isinstance(plan.charge, Growth)
        uuid = plan.charge.instance_uuid
        events = plan.events
        if uuid in self.unprotected:
            events += (Event("instance", uuid, UNPROTECTED, {"node": self.unprotected[uuid]}, "warning"),)
        return replace(plan, guards=replace(plan.guards, proof=self.proof), events=events)


class Unproven(Enum):
    STRANDS_ITSELF = auto()
    STRANDS_ANOTHER = auto()
    LATE = auto()


NOT_PROVEN: Final = Proven(SurvivalProof(seen=-1, unseen_max=0, is_tight=True))  # its guard never matches
# Tenants read these, so they name no node and no instance.
_WHEREVER: Final = "the failure reserve (SURVIVE=node) refuses: wherever the instance fits,"
REFUSALS: Final = {
    Unproven.STRANDS_ITSELF: f"{_WHEREVER} no other node would have room to restart it if that node were lost",
    Unproven.STRANDS_ANOTHER: f"{_WHEREVER} another instance would have no room to restart if its node were lost",
    Unproven.LATE: (
        f"the check that every instance could still restart (SURVIVE=node) did not end within {PLANNING_SECONDS:g} s: "
        "there may still be capacity; try again in a second"
    ),
}


@contextmanager
def proving(ctx: Context, known: FleetColumns, growing: Sequence[Growing], began: float) -> Iterator[Proven | Unproven]:
    """Write the growth inside this context. `known` is the caller's view, and `began` the start of its request."""
    cache = ctx.census
    deadline = began + PLANNING_SECONDS
    if not cache.lock.acquire(timeout=max(0, deadline - ctx.elapsed())):
        yield Unproven.LATE
        return
    with ExitStack() as turn:
        turn.callback(cache.lock.release)
        result = _prove(ctx, known, growing, began)
        if not (isinstance(result, Proven) and result.proof.is_tight):
            turn.close()
        yield result


def _prove(ctx: Context, known: FleetColumns, growing: Sequence[Growing], began: float) -> Proven | Unproven:
    cache = ctx.census
    count = len(growing)
    cache.update(known, growths=count)
    arrivals = _arrivals(cache, growing)
    is_new = all(instance.from_node is None for instance in growing)  # else the census must know its present form
    if arrivals and is_new and cache.margins.are_ample(arrivals):
        return Proven(SurvivalProof(cache.seen, unseen_max=cache.margins.window - count, is_tight=False))
    cache.update(known, growths=count, exact_since=began)
    margins = cache.margins
    arrivals = _arrivals(cache, growing)
    if not arrivals:  # the node is gone, which its guard will say
        return Proven(SurvivalProof(cache.seen, unseen_max=0, is_tight=True))
    trial = Trial(margins.census, margins.destinations, arrivals)
    stranding = trial.stranding(
        is_tight=lambda unit: not margins.has_margin(unit, count),
        is_late=lambda: ctx.elapsed() >= began + PLANNING_SECONDS,
    )
    if stranding is None:
        return Unproven.LATE
    if stranding.newly:
        is_own = any(instance.uuid in stranding.newly for instance in growing)
        return Unproven.STRANDS_ITSELF if is_own else Unproven.STRANDS_ANOTHER
    unseen_max = max(0, margins.window - count) if margins.concern_only_their_nodes(arrivals) else 0
    unprotected = {instance.uuid: instance.node for instance in growing if instance.uuid in stranding.anyway}
    return Proven(SurvivalProof(cache.seen, unseen_max=unseen_max, is_tight=True), unprotected)


def _arrivals(cache: CensusCache, growing: Sequence[Growing]) -> list[Arrival]:
    census = cache.reader.census
    if any(instance.node not in census.origins for instance in growing):
        return []
    arrivals = []
    for instance in growing:
        present = census.guests.get(instance.from_node or "", ())
        before = next((guest for guest in present if guest.uuid == instance.uuid), None)
        guest = Guest(
            uuid=instance.uuid,
            name=instance.body.get("name", InstanceRequest.model_fields["name"].default),
            namespace=instance.namespace,
            home=instance.node,
            tags=instance.body.get("tags") or {},
            amounts=instance.amounts,
            needs=cache.reader.needs(instance.body, instance.namespace, instance.amounts),
            protected=before is not None and before.protected,
            unrecoverable=before.unrecoverable if before else None,
        )
        arrivals.append(Arrival(guest, before))
    return arrivals

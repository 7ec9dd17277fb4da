"""Checks the constraints of an arriving instance and of its watchers again, under the locks (docs/adr/0011)."""

from sqlalchemy import Connection

from fleet.ledger.capacity.rule_scope import Change, RuleScope
from fleet.ledger.plan import AddCharge, Arrival, Plan, Rollback
from fleet.ledger.records.instance_queries import watches
from fleet.model.capacity.admission import Busy, RuleBroken
from fleet.model.scheduling.neighbour_rules import Break
from fleet.placement.rules import Constraints

Refusal = Busy | RuleBroken


def change_of(conn: Connection, plan: Plan, *, may_be_watched: bool) -> Change:
    """Return the instance of a growth as it will be."""
    growth = plan.growth
    arrival = growth.arrival or Arrival(name="", tags=(), with_rules=True, may_break=True)
    is_placed = not isinstance(growth, AddCharge)
    return Change(
        uuid=growth.instance_uuid,
        namespace=growth.namespace,
        node_id=growth.node_id,
        name=plan.instance.request.name if plan.instance else arrival.name,
        tags=dict(arrival.tags),
        constraints=(plan.guards and plan.guards.rules) or Constraints(),
        before=watches.get(conn, growth.instance_uuid) if is_placed and may_be_watched else None,
        with_rules=arrival.with_rules,
        may_be_watched=may_be_watched,
        spares_watchers=not arrival.may_break,
    )


def judge(rule_scope: RuleScope, change: Change, arrival: Arrival | None) -> Refusal | tuple[Break, ...]:
    """Return why the instance may not arrive, or else the constraints of others that it breaks."""
    if change in rule_scope.unsettled:
        return Busy(change.node_id)
    if violations := rule_scope.violations(change):
        return RuleBroken(change.node_id, violations[0])
    if arrival is None:
        return ()
    breaks = tuple(broken for broken in rule_scope.breaks(change) if broken.instance not in arrival.companions)
    for broken in breaks:
        if broken.by_arrival and change.spares_watchers:
            return RuleBroken(change.node_id, f"{broken.constraint} of {broken.instance}")
    return breaks


def around(conn: Connection, change: Change) -> RuleScope:
    """Return the scope of one change. Roll back with `Busy` if a node of a topology is locked, joins or leaves."""
    rule_scope = RuleScope(conn, [change])
    if rule_scope.unsettled:
        raise Rollback(Busy(change.node_id))
    return rule_scope


def violations(conn: Connection, rules: Constraints, *, uuid: str, namespace: str, node_id: int) -> list[str]:
    """Lock the topologies of a locked node, and return the instance's constraints that do not hold on that node."""
    change = Change(uuid=uuid, namespace=namespace, node_id=node_id, constraints=rules)
    return around(conn, change).violations(change)

"""neighbour_rules: drop the nodes where the instance would break a constraint of another instance by arriving.

It applies when fleet chooses the destination of a move, and to creates and forks with `ENFORCE_NEIGHBOUR_RULES=true`.
An evacuation ignores it if no other node is left.
"""

import numpy as np

from fleet.model.config.cluster_config import ClusterConfig
from fleet.model.request import PlacementRequest, Reason
from fleet.model.scheduling.neighbour_rules import Break
from fleet.placement.columns import Mask
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.instances import InstanceRecord
from fleet.placement.neighbourhood import Neighbourhood
from fleet.placement.query import PlacementQuery
from fleet.placement.rules import RuleScope, satisfying
from fleet.placement.stage import DropReason, Drops, Example, Figures, Filter

NAME = "neighbour_rules"
BREAKS_RULE = DropReason("breaks_neighbour_rule", "its arrival would break a constraint of another instance")
BREAKS_SHOWN_MAX = 3


def applies(request: PlacementRequest, config: ClusterConfig) -> bool:
    if request.reason in {Reason.CREATE, Reason.FORK}:
        return config.enforce_neighbour_rules
    is_named = request.reason is Reason.MIGRATE and request.placement.node is not None
    return not is_named


def _closed(query: PlacementQuery, frame: FleetColumns) -> list[tuple[Break, Mask]]:
    request = query.request
    uuid = "" if query.is_fork else request.instance or ""
    is_new = request.reason in {Reason.CREATE, Reason.FORK}
    placed = None if is_new else frame.instances.get(uuid)  # a planner may ask about a shape, without instances
    instance = placed or InstanceRecord(uuid, query.namespace, tags=request.tags)
    if not instance.tags or not any(other.rules for other in frame.instances.values()):
        return []
    return sorted(Neighbourhood.enforced_in(frame).closed_to(instance), key=lambda closed: closed[0])


def drops(query: PlacementQuery, frame: FleetColumns) -> Drops | None:
    if not applies(query.request, frame.config):
        return None
    closed = query.once(NAME, lambda: _closed(query, frame))
    if not closed:
        return None
    dropped = np.zeros(len(frame), dtype=np.bool_)
    for _, nodes in closed:
        dropped |= nodes
    # If two instances exclude each other, the instance's own rule is the better reason.
    if frame.config.enforces_rules:
        scope = RuleScope(frame, query.namespace, query.request.instance)
        for rule in query.request.placement_rules:
            dropped &= satisfying(rule, scope)
    return [(BREAKS_RULE, dropped)]


def figures(query: PlacementQuery, frame: FleetColumns, at: int) -> Figures:
    breaks = [broken for broken, nodes in query.once(NAME, lambda: _closed(query, frame)) if nodes[at]]
    return {"breaks": [f"{broken.constraint} of {broken.instance}" for broken in breaks[:BREAKS_SHOWN_MAX]]}


_APART = {"resource": "virtual_machine", "operator": "has_not", "tags": {"role": "noisy"}}
_DB = {"uuid": "db", "node": "n1", "placement_rules": [_APART]}
_NOISY = {"tags": {"role": "noisy"}}
_MOVING = {"uuid": "i1", "node": "n2", **_NOISY}
_MIGRATE = {"reason": "migrate", "instance": "i1"}
_ENFORCED = {"ENFORCE_NEIGHBOUR_RULES": "true"}
_N2 = [{"name": "n2"}]

STAGE = Filter(
    order=18.5,  # before the instance's own rules, which may be only preferred
    reasons=(BREAKS_RULE,),
    drops=drops,
    figures=figures,
    may_yield=lambda query, _frame: query.request.reason is Reason.EVACUATE,
    spares_resize_home=True,
    refusal="affinity_unsatisfied",
    examples=(
        Example(
            "a migration to the node of an instance that forbids its tag",
            BREAKS_RULE,
            request=_MIGRATE,
            instances=[_DB, _MOVING],
            others=_N2,
        ),
        Example(
            "an admin names that node",
            request={**_MIGRATE, "placement": {"node": "n1"}},
            instances=[_DB, _MOVING],
            others=_N2,
        ),
        Example(
            "an evacuation has no other node",
            request={**_MIGRATE, "reason": "evacuate"},
            instances=[_DB, {**_MOVING, "node": ""}],
        ),
        Example("a create with that tag", request=_NOISY, instances=[_DB]),
        Example("the same with `ENFORCE_NEIGHBOUR_RULES`", BREAKS_RULE, _NOISY, config=_ENFORCED, instances=[_DB]),
        Example(
            "the same, but rules are only preferred",
            request=_NOISY,
            config={**_ENFORCED, "AFFINITY_MATCHING": "preferred"},
            instances=[_DB],
        ),
    ),
)

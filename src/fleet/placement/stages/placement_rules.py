"""placement_rules: keep the nodes that satisfy the request's [rules](../reference/constraints.md#rules).

With `AFFINITY_MATCHING=preferred`, the rules are ignored if every matching node is full or shed for load. They
are also ignored if those nodes are under pressure, and a calm one fits.
"""

from collections import defaultdict
from collections.abc import Sequence

import numpy as np

from fleet.model.scheduling.rules import Node, Operator, Resource, Rule, rules_form, within_keys
from fleet.placement.columns import Mask
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.query import PlacementQuery
from fleet.placement.rules import RuleScope, satisfying
from fleet.placement.stage import DropReason, Drops, Example, Figures, Filter

WITHOUT_LABEL = DropReason("rule_label_missing", "the node lacks the `within` label of a rule")
RULES_BROKEN = DropReason("rules_not_satisfied", "the node does not satisfy the placement rules")
NEIGHBOURS_SHOWN_MAX = 3


def _satisfying(query: PlacementQuery, frame: FleetColumns, rule: Node) -> Mask:
    return query.once(id(rule), lambda: satisfying(rule, RuleScope(frame, query.namespace, query.request.instance)))


def drops(query: PlacementQuery, frame: FleetColumns) -> Drops | None:
    if not (rules := query.request.placement_rules):
        return None
    broken, unlabelled = np.zeros((2, len(frame)), dtype=np.bool_)
    for rule in rules:
        broken |= ~_satisfying(query, frame, rule)
    for key in within_keys(rules):
        unlabelled |= ~frame.nodes.labelled(key).has_value()
    return (WITHOUT_LABEL, broken & unlabelled), (RULES_BROKEN, broken)


def figures(query: PlacementQuery, frame: FleetColumns, at: int) -> Figures:
    """Name the first broken entry, the innermost part of it that explains the failure, and conflicting neighbours."""

    def broken(rules: Sequence[Node]) -> list[Node]:
        return [rule for rule in rules if not _satisfying(query, frame, rule)[at]]

    if not (entries := broken(query.request.placement_rules)):
        return {}
    rule = entries[0]
    values: Figures = {"broken": f"placement_rules[{query.request.placement_rules.index(rule)}]"}
    while not isinstance(rule, Rule) and len(inner := broken(rule.nodes)) == 1:
        rule = inner[0]
    values["rule"] = rules_form((rule,))[0]
    if isinstance(rule, Rule) and rule.resource is Resource.VIRTUAL_MACHINE:
        if rule.within is not None and rule.within not in frame.nodes.attributes[at].labels:
            values["missing_label"] = rule.within
        elif rule.operator is not Operator.HAS:
            values["neighbours"] = query.once(rule, lambda: _conflicts(query, frame, rule))[at]
    return values


def _conflicts(query: PlacementQuery, frame: FleetColumns, rule: Rule) -> list[list[str]]:
    """Return for each node the first instances that break a `has_not`, by uuid so that a replay shows the same."""
    index = frame.nodes.index
    topologies = range(len(frame)) if rule.within is None else frame.nodes.labelled(rule.within).codes.tolist()
    members = defaultdict(set)
    for one in frame.instances.carrying(query.namespace, rule.tags, query.request.instance):
        for node in index.keys() & one.nodes():
            members[topologies[index[node]]].add(one.uuid)
    first = {topology: sorted(uuids)[:NEIGHBOURS_SHOWN_MAX] for topology, uuids in members.items()}
    return [first.get(topology, []) for topology in topologies]


_APART = {"placement_rules": [{"resource": "virtual_machine", "operator": "has_not", "tags": {"role": "db"}}]}
_RACK = {"placement_rules": [{**_APART["placement_rules"][0], "within": "rack"}]}
_STORAGE = {"placement_rules": [{"resource": "metal_server", "operator": "has", "tags": {"type": "storage"}}]}
_DB = {"uuid": "i1", "node": "n1", "tags": {"role": "db"}}

STAGE = Filter(
    order=19,
    reasons=(WITHOUT_LABEL, RULES_BROKEN),
    drops=drops,
    figures=figures,
    may_yield=lambda query, frame: frame.config.affinity_matching == "preferred",
    yields_to_pressure=True,
    spares_resize_home=True,
    refusal="affinity_unsatisfied",
    examples=(
        Example("no rules", instances=[_DB]),
        Example("`has_not role=db` on an empty node", request=_APART),
        Example("such an instance runs there", RULES_BROKEN, request=_APART, instances=[_DB]),
        Example("it is being terminated", request=_APART, instances=[{**_DB, "terminating": True}]),
        Example("it is in another namespace", request=_APART, instances=[{**_DB, "namespace": "other"}]),
        Example("it is moving there", RULES_BROKEN, _APART, instances=[{**_DB, "node": "n2", "incoming_node": "n1"}]),
        Example("it is in the same rack", RULES_BROKEN, request=_RACK, node={"labels": {"rack": "a"}}, instances=[_DB]),
        Example("`within: rack` on a node without a rack", WITHOUT_LABEL, request=_RACK),
        Example("the node has the required label", request=_STORAGE, node={"labels": {"type": "storage"}}),
        Example("the node lacks the label", RULES_BROKEN, request=_STORAGE),
        Example("preferred rules that no node satisfies", request=_STORAGE, config={"AFFINITY_MATCHING": "preferred"}),
    ),
)

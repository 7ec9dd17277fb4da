"""Evaluation of placement rules."""

from functools import reduce

import numpy as np

from fleet.model.rules import AnyOf, Node, Operator, Resource, Rule
from fleet.placement.columns import Mask
from fleet.placement.rules.ground import FrameGround


def judge_rule(rule: Node, ground: FrameGround) -> Mask:
    """Return the nodes that satisfy a rule or a group of rules (docs/operator/rules.md)."""
    if not isinstance(rule, Rule):
        masks = [judge_rule(inner, ground) for inner in rule.nodes]
        return reduce(np.logical_or, masks) if isinstance(rule, AnyOf) else reduce(np.logical_and, masks)
    frame, roster = ground.frame, ground.frame.roster
    if rule.resource is Resource.METAL_SERVER:
        has = roster.carrying(rule.tags)
    else:
        hosts = frame.instances.carrying(ground.namespace, rule.tags, ground.exclude).places(roster.index)
        has = frame.mask(hosts) if rule.within is None else roster.labelled(rule.within).groups_of(hosts)
    if rule.operator is Operator.HAS:
        return has
    # A node without the `within` label fails both operators, because its group is unknown.
    return ~has if rule.within is None else ~has & roster.labelled(rule.within).has_value()

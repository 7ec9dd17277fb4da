"""affinity: keep the nodes with the highest score for the `prefer_*` tags.

Each neighbour adds one per preferred tag and subtracts one per avoided tag. Other namespaces, terminating instances
and the instance itself do not count. Load shedding may narrow the winners but never replaces them.

A node under pressure does not set the score to reach while a calm one fits. If it reaches it, it is tried last.
"""

import numpy as np

from fleet.model.scheduling.affinity import TagMatch
from fleet.placement.columns import Ints
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.instances import InstanceRecord
from fleet.placement.query import PlacementQuery
from fleet.placement.rules import RuleScope
from fleet.placement.stage import DropReason, Example, Figures, Scorer

CONSIDERED_SHOWN_MAX = 20
VALUE_SHOWN_MAX = 63
LOWER_SCORE = DropReason("lower_affinity", "other nodes have a higher affinity score")


def _preferences(query: PlacementQuery) -> list[tuple[TagMatch, int]]:
    spec = query.request.affinity_spec
    return [(tag, 1) for tag in spec.prefer_with] + [(tag, -1) for tag in spec.prefer_without] if spec else []


def score(query: PlacementQuery, frame: FleetColumns) -> Ints | None:
    if not (preferences := _preferences(query)):
        return None
    scope = RuleScope(frame, query.namespace, query.request.instance)
    scores = np.zeros(len(frame), dtype=np.int64)
    for tag, points in preferences:
        scores += points * np.bincount(scope.matching(tag).places(frame.nodes.index), minlength=len(frame))
    return scores


def figures(query: PlacementQuery, frame: FleetColumns, at: int) -> Figures:
    neighbours = query.once("affinity", lambda: _neighbours(query, frame)).get(frame.nodes.names[at], {})
    considered: list[Figures] = []
    for uuid, one in sorted(neighbours.items())[:CONSIDERED_SHOWN_MAX]:
        matched = [(str(tag), points) for tag, points in _preferences(query) if tag.matches(one.tags)]
        names, points = zip(*matched, strict=True)
        tags = {key: shortened(value) for key, value in one.tags.items()}
        considered.append({"instance_uuid": uuid, "tags": tags, "matched": list(names), "contribution": sum(points)})
    scores = query.once("affinity scores", lambda: score(query, frame))
    return {
        "score": 0 if scores is None else int(scores[at]),
        "instance_count": len(neighbours),
        "considered": considered,
    }


def _neighbours(query: PlacementQuery, frame: FleetColumns) -> dict[str, dict[str, InstanceRecord]]:
    by_node: dict[str, dict[str, InstanceRecord]] = {}
    for tag, _ in _preferences(query):
        for one in RuleScope(frame, query.namespace, query.request.instance).matching(tag):
            for node in one.nodes():
                by_node.setdefault(node, {})[one.uuid] = one
    return by_node


def shortened(value: str) -> str:
    return value if len(value) <= VALUE_SHOWN_MAX else f"{value[: VALUE_SHOWN_MAX - 1]}…"


_AVOID = {"affinity": {"prefer_without_tag": ["web"]}}
_WEB = {"uuid": "i1", "node": "n1", "tags": ["web"]}

STAGE = Scorer(
    order=20,
    reasons=(LOWER_SCORE,),
    score=score,
    figures=figures,
    examples=(
        Example("no preferences"),
        Example("the only node", request={"affinity": {"prefer_with_tag": ["web"]}}),
        Example("another node has no avoided tag", LOWER_SCORE, _AVOID, instances=[_WEB], others=[{"name": "n2"}]),
    ),
)

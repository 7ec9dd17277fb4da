"""Finding companions: instances that must leave a node together, because they require each other as neighbours.

An instance requires each instance of its namespace that matches one of its `require_with_tag` entries or enforced `has`
rules. It does not matter whether the other requires it too, whether the rule has `within`, or whether it is one
alternative of an `any_of`. Companions are joined by a chain of such links. They need not all end on one node.
"""

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping

from fleet.model.config.cluster_config import ClusterConfig
from fleet.model.request import InstanceRequest
from fleet.model.scheduling.rules import Operator, Resource, leaves
from fleet.placement.instances import InstanceIndex, InstanceRecord

Tags = Mapping[str, str | None]  # None matches any value


def required_tags(request: InstanceRequest, config: ClusterConfig) -> Iterator[Tags]:
    """Yield the tags of each neighbour that the request requires."""
    if spec := request.affinity_spec:
        for entry in spec.require_with:
            yield {entry.key: entry.value}
    if config.affinity_matching == "enforced":
        for rule in leaves(request.placement_rules):
            if rule.resource is Resource.VIRTUAL_MACHINE and rule.operator is Operator.HAS:
                yield rule.tags


def requirements(requests: Mapping[str, InstanceRequest], config: ClusterConfig) -> dict[str, set[str]]:
    """Return for each instance the other ones that it requires. The requests are by uuid, and name their namespace."""
    index = InstanceIndex(
        InstanceRecord(uuid, request.namespace or "", tags=request.tags) for uuid, request in requests.items()
    )
    required: dict[str, set[str]] = {}
    for uuid, request in requests.items():
        matches = (index.carrying(request.namespace or "", tags) for tags in required_tags(request, config))
        required[uuid] = {other.uuid for match in matches for other in match} - {uuid}
    return required


def left_behind(stopped: Collection[str], requests: Mapping[str, InstanceRequest], config: ClusterConfig) -> set[str]:
    """Return the `stopped` instances that no active instance requires, directly or through other instances."""
    required = requirements(requests, config)
    staying = set(stopped)
    leaving = requests.keys() - staying
    while leaving:
        leaving = {other for uuid in leaving for other in required[uuid] if other in staying}
        staying -= leaving
    return staying


def find_companions(requests: Mapping[str, InstanceRequest], config: ClusterConfig) -> list[list[str]]:
    """Split the instances that leave into sets of companions. An instance without a link is alone in its set.

    The sets and their members keep the order of `requests`.
    """
    linked = defaultdict[str, set[str]](set)
    for uuid, others in requirements(requests, config).items():
        for other in others:
            linked[uuid].add(other)
            linked[other].add(uuid)
    companions_of: dict[str, list[str]] = {}
    companion_sets = []
    for uuid in requests:
        if uuid not in companions_of:
            companions: list[str] = []
            companion_sets.append(companions)
            reached = {uuid}
            while reached:
                companions_of |= dict.fromkeys(reached, companions)
                reached = {other for member in reached for other in linked[member] if other not in companions_of}
        companions_of[uuid].append(uuid)
    return companion_sets

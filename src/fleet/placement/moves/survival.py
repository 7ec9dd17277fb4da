"""Where instances could restart after the loss of some nodes.

Each instance gets an ordinary decision, which sees the earlier ones. The largest goes first, as in an evacuation.
The plan is greedy: it proves that the instances fit, but it can miss a tight packing.
"""

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple

import numpy as np

from fleet.model.node import NodeAbilities
from fleet.model.request import Reason
from fleet.placement.choice import best_node
from fleet.placement.columns import LEDGER_AT, STATES
from fleet.placement.explain import what_if
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.instances import InstanceIndex, InstanceRecord
from fleet.placement.moves.layout import Layout
from fleet.placement.moves.receivers import Way, disk_survives, receivers
from fleet.placement.pipeline import decide_on

RACK_LABEL = "rack"


class Restart(NamedTuple):
    instance: str
    source: str
    destination: str | None
    local_disk: bool  # the disk is lost with the node, so the destination is for a rebuild
    why: str | None  # set if there is no destination


def failure_domains(frame: FleetColumns, kind: str) -> dict[str, list[int]]:
    """Return the nodes that fail together, sorted by a name such as `rack=r1`. A node without a rack fails alone."""
    domains = defaultdict(list)
    for at, (name, attributes) in enumerate(zip(frame.nodes.names, frame.nodes.attributes, strict=True)):
        rack = attributes.labels.get(RACK_LABEL) if kind == "rack" else None
        domains[name if rack is None else f"{RACK_LABEL}={rack}"].append(at)
    return dict(sorted(domains.items()))


def plan_restarts(
    layout: Layout,
    lost: Sequence[int],
    unrecoverable: Mapping[str, str],
    abilities: Mapping[str, NodeAbilities],
    failing: Collection[int] = (),
) -> Iterator[Restart]:
    """Yield a destination or a reason for each instance of the lost nodes. `unrecoverable` has reasons by uuid."""
    ledger = layout.start.ledger.copy()
    node_index = layout.nodes
    ledger[LEDGER_AT["state"], lost] = STATES.index("missing")
    frame = replace(layout.start, ledger=ledger)
    homeless = np.flatnonzero(np.isin(layout.home, lost)).tolist()
    homeless.sort(key=lambda instance: (-layout.sizes[instance, 1], -layout.sizes[instance, 0]))  # memory, then vCPUs
    nodes = [abilities[name] for name in node_index.names if name in abilities]
    sources = {node_index.index[node.name]: node for node in nodes}
    local_disks = {home: not disk_survives(sources[home], nodes) for home in lost if home in sources}
    reachable = {home: _reachable(sources[home], nodes, local_disk=local) for home, local in local_disks.items()}
    moved: dict[int, InstanceRecord] = {}
    for instance in homeless:
        record = layout.residents[instance].record
        request = layout.residents[instance].request
        home = layout.origin[instance]
        stranded = Restart(
            instance=record.uuid,
            source=node_index.names[home],
            destination=None,
            local_disk=local_disks.get(home, True),
            why=unrecoverable.get(record.uuid),
        )
        if stranded.why:
            yield stranded
            continue
        neighbours = (moved.get(other, layout.residents[other].record) for other in layout.neighbours(request))
        fields = {"reason": Reason.EVACUATE, "instance": record.uuid, "destinations": reachable.get(home, [])}
        view = frame.with_instances(InstanceIndex([*neighbours, record]))
        decision = decide_on(request.model_copy(update=fields), view, seed=instance)
        if decision.refused:
            yield stranded._replace(why=decision.summary)
            continue
        to = best_node(decision, failing)
        if node_index.names[to] != record.incoming_node:
            frame = what_if.with_arrival(frame, home, to, record.amounts, request.gpu_request, sleepy=record.sleepy)
        moved[instance] = replace(record, node=node_index.names[to], incoming_node=None)
        yield stranded._replace(destination=node_index.names[to])


def _reachable(source: NodeAbilities, nodes: Sequence[NodeAbilities], *, local_disk: bool) -> list[str] | None:
    """Return the nodes that an evacuation could use. None: all."""
    way = Way.REBUILD if local_disk else Way.RESTART
    if not source.has_worker and not source.is_simulated:
        way = Way.PLACE
    names = receivers(source, nodes, way)
    return None if len(names) == len(nodes) - 1 else names

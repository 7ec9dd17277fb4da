"""Which guests the nodes lack. Finding that out changes nothing."""

from collections.abc import Collection, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from fleet.ledger.checks import neglected, observed_domains
from fleet.ledger.records import instances
from fleet.ledger.records.instances import InstanceView
from fleet.model.disks import ROOT
from fleet.model.domains.domain import ComparedNode, Domain
from fleet.model.errors import Conflict, WorkerUnavailable
from fleet.model.lifecycle import POWERED
from fleet.model.nodes.node import WITHOUT_DRIVER, NodeState
from fleet.services.audit import found_disks
from fleet.services.base.context import Context
from fleet.services.operations.node.domain_search import PARALLEL_NODES
from fleet.services.operations.node.node_queries import ask_domain, ask_whole_domains


@dataclass(frozen=True, slots=True)
class Census:
    """What the nodes have answered. Each mapping is by the name of the node."""

    nodes: Mapping[str, ComparedNode]  # without the removed nodes
    domains: Mapping[str, Mapping[str, Domain]]  # by uuid; only of the nodes that have answered

    @property
    def silent(self) -> list[ComparedNode]:
        asked = [node for node in self.nodes.values() if node.backend not in WITHOUT_DRIVER]
        return [node for node in asked if node.name not in self.domains]

    def domain_on(self, node: str | None, uuid: str) -> Domain | None:
        return self.domains.get(node or "", {}).get(uuid)


def take_census(ctx: Context) -> Census:
    def domains_of(node: ComparedNode) -> list[Domain] | None:
        if node.state == NodeState.MISSING or node.backend in WITHOUT_DRIVER:
            return None
        try:
            return ask_whole_domains(ctx, node.node_id, node.name)
        except (WorkerUnavailable, Conflict):
            return None

    nodes = {node.name: node for node in observed_domains.nodes(ctx.database)}
    with ThreadPoolExecutor(PARALLEL_NODES) as pool:
        answers = dict(zip(nodes, pool.map(domains_of, nodes.values()), strict=True))
    domains = {
        name: {domain.uuid: domain for domain in answer} for name, answer in answers.items() if answer is not None
    }
    return Census(nodes, domains)


def find(
    ctx: Context, *, uuids: Collection[str] = (), node_names: Collection[str] = ()
) -> tuple[list[InstanceView], Census]:
    """Return the instances whose node does not show a whole guest. An empty filter allows all."""
    census = take_census(ctx)
    missing = []
    for expected in neglected.expected_guests(ctx.database):
        if (uuids and expected.uuid not in uuids) or (node_names and expected.node not in node_names):
            continue
        node = census.nodes.get(expected.node)
        if node is not None and node.backend in WITHOUT_DRIVER:
            continue
        domain = census.domain_on(expected.node, expected.uuid)
        if domain is not None and expected.state in POWERED and not domain.lacks_root_file and not domain.data_disks:
            continue  # most guests, whose instance need not be read
        instance = instances.get(ctx.database, expected.uuid)
        if instance is None or (domain is None and _has_arrived(ctx, instance, census)):
            continue
        if domain is None or instance.state not in POWERED or lost_disks(instance, domain):
            missing.append(instance)
    return missing, census


def _has_arrived(ctx: Context, instance: InstanceView, census: Census) -> bool:
    """A create or a move may have ended since the census. A later change of the instance outdates its revival."""
    if instance.node is None or instance.node not in census.domains or instance.state not in POWERED:
        return False
    return ask_domain(ctx, census.nodes[instance.node].node_id, instance.node, instance.uuid) is not None


def lost_disks(instance: InstanceView, domain: Domain) -> list[str]:
    """Return the names of the disks that an existing domain lacks."""
    if domain.adopted:
        return []
    names = [disk.name for disk in found_disks.missing(instance.data_disks, instance.unconfirmed_disks, domain)]
    return [ROOT, *names] if domain.lacks_root_file else names

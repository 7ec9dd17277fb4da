"""An operator's comparison of all nodes with the ledger. `domain_repairs.py` and `ledger_rebuild.py` act on it."""

from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from fleet.ledger.checks import observed_domains
from fleet.ledger.records import images
from fleet.model.base.short_ids import abbreviates
from fleet.model.domains.domain import ComparedNode, Domain
from fleet.model.errors import Conflict, NotFound, WorkerUnavailable
from fleet.model.nodes.node import WITHOUT_DRIVER
from fleet.services.audit.domain_differences import DifferenceKind, DomainDifference, differences
from fleet.services.base.context import NodeAccess
from fleet.services.inventory import nodes
from fleet.services.operations.node.node_queries import ask_whole_domains

PARALLEL_NODES: Final = 8
FALSE_SIZES: Final = frozenset({DifferenceKind.DISK_SIZE, DifferenceKind.DATA_DISKS, DifferenceKind.HARDWARE})


@dataclass(frozen=True, slots=True)
class Audit:
    differences: Sequence[DomainDifference]
    unanswered: Mapping[str, str]  # the reason, by node name
    domains_with_addresses: Mapping[str, Sequence[Domain]] = field(default_factory=dict)  # by node name
    domains_without_image: Mapping[str, Sequence[Domain]] = field(default_factory=dict)  # likewise

    def one(self, wanted: str, node: str | None, *, has_domain: bool) -> DomainDifference:
        """Return the domain without a charge, or the charge without a domain, that an operator names."""
        others = [item for item in self.differences if item.kind not in FALSE_SIZES]
        among = [item for item in others if (item.domain is not None) is has_domain]
        return self._named(among, wanted, node, "domain without a charge" if has_domain else "charge without a domain")

    def false_size(self, wanted: str, node: str | None) -> DomainDifference:
        among = [item for item in self.differences if item.kind in FALSE_SIZES]
        return self._named(among, wanted, node, "instance with other hardware or a false disk size")

    def _named(self, among: Sequence[DomainDifference], wanted: str, node: str | None, what: str) -> DomainDifference:
        on_node = [item for item in among if node in {None, item.node.name}]
        found = [item for item in on_node if wanted in {item.uuid, item.name}]
        found = found or [item for item in on_node if abbreviates(wanted, item.uuid)]
        if not found:
            silent = f"; no answer came from {', '.join(self.unanswered)}" if self.unanswered else ""
            raise NotFound(f"the audit lists no {what} named {wanted}{silent}")
        if len(found) > 1:
            listed = ", ".join(f"{item.uuid} on {item.node.name}" for item in found)
            raise Conflict(f"{wanted} is ambiguous: {listed}; give the uuid and --node")
        return found[0]


def audit(ctx: NodeAccess, node: str | None = None) -> Audit:
    """Ask one node, or all that can have a worker, and compare; change nothing."""
    unanswered: dict[str, str] = {}
    with_addresses: dict[str, list[Domain]] = {}
    without_image: dict[str, list[Domain]] = {}
    unlinked = images.unlinked_instances(ctx.database)

    def domains_of(asked: ComparedNode) -> Sequence[Domain]:
        domains = ask_whole_domains(ctx, asked.node_id, asked.name)
        with_addresses[asked.name] = list(filter(has_addresses, domains))
        without_image[asked.name] = [domain for domain in domains if unlinked.get(domain.uuid) == asked.node_id]
        return domains

    def compare(asked: ComparedNode) -> list[DomainDifference]:
        try:
            return differences(ctx.database, asked, partial(domains_of, asked))
        except (WorkerUnavailable, Conflict) as error:
            unanswered[asked.name] = error.detail
            return []

    known = observed_domains.nodes(ctx.database, None if node is None else [nodes.get(ctx.database, node).node_id])
    if not known:
        raise Conflict("no node is registered; register the nodes first (`fleet node register`)")
    with ThreadPoolExecutor(PARALLEL_NODES) as pool:
        parts = list(pool.map(compare, [asked for asked in known if node or asked.backend not in WITHOUT_DRIVER]))
    found = [difference for part in parts for difference in part]
    return Audit(
        differences=found,
        unanswered=dict(sorted(unanswered.items())),
        domains_with_addresses=with_addresses,
        domains_without_image=without_image,
    )


def has_addresses(domain: Domain) -> bool:
    return bool(domain.request.get("interfaces") or domain.request.get("fixed_addresses"))

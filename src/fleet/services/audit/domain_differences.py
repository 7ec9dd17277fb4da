"""How the domains of a node differ from the ledger. Finding that out changes nothing."""

import hashlib
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum

from fleet.ledger.checks import observed_domains
from fleet.ledger.checks.observed_domains import ExpectedInstance
from fleet.ledger.db.database import Database
from fleet.model.domains.domain import ComparedNode, Domain
from fleet.model.lifecycle import InstanceState
from fleet.services.audit import found_disks


class DifferenceKind(StrEnum):
    NO_DOMAIN = "no_domain"
    NO_CHARGE = "no_charge"
    CHARGED_ELSEWHERE = "charged_elsewhere"
    UNSETTLED = "unsettled"
    DISK_SIZE = "disk_size"
    DATA_DISKS = "data_disks"
    HARDWARE = "hardware"
    FOREIGN = "foreign"  # not an error: fleet does not manage the domain


@dataclass(frozen=True, slots=True)
class DomainDifference:
    kind: DifferenceKind
    node: ComparedNode
    uuid: str
    name: str
    domain: Domain | None  # None: the node has no such domain
    entry: ExpectedInstance | None  # None: the ledger has no such instance

    @property
    def disk_problems(self) -> list[str]:
        return _disk_problems(self.domain, self.entry) if self.domain and self.entry else []

    @property
    def digest(self) -> str:
        """Changes with the ledger's entry and with the last report, but reveals neither."""
        reported = self.node.reported.get(self.uuid)
        return hashlib.sha256(repr((self.kind, self.entry, reported)).encode()).hexdigest()[:32]


def differences(
    db: Database, node: ComparedNode, list_domains: Callable[[], Sequence[Domain]]
) -> list[DomainDifference]:
    """Return how a node differs from the ledger; change nothing.

    A difference counts only if the node shows it both before and after the ledger is read. Otherwise an operation that
    ended or began in between would look like one.
    """
    found = unconfirmed_differences(db, node, list_domains())
    after = {domain.uuid: domain for domain in list_domains()} if found else {}
    return [
        replace(difference, domain=after.get(difference.uuid))
        for difference in found
        if _kind(node, after.get(difference.uuid), difference.entry) is difference.kind
    ]


def unconfirmed_differences(db: Database, node: ComparedNode, domains: Sequence[Domain]) -> list[DomainDifference]:
    seen = {domain.uuid: domain for domain in domains}
    entries = observed_domains.entries(db, node.node_id, seen) if seen or node.is_charged else {}
    return [
        DomainDifference(kind, node, uuid, (entries.get(uuid) or seen[uuid]).name, seen.get(uuid), entries.get(uuid))
        for uuid in sorted({*seen, *entries})
        if (kind := _kind(node, seen.get(uuid), entries.get(uuid)))
    ]


def _kind(node: ComparedNode, domain: Domain | None, entry: ExpectedInstance | None) -> DifferenceKind | None:
    if entry is not None and entry.is_exempt:
        return None
    if entry is not None and entry.charged_node == node.node_id:
        if domain is None:
            return DifferenceKind.NO_DOMAIN
        if domain.owned and entry.disk_gb and domain.real_disk_gb not in {None, entry.disk_gb}:
            return DifferenceKind.DISK_SIZE
        if domain.owned and entry.state is InstanceState.ERROR:
            return DifferenceKind.UNSETTLED
        if domain.owned and domain.contradicts(entry.hardware):
            return DifferenceKind.HARDWARE
        return DifferenceKind.DATA_DISKS if _disk_problems(domain, entry) else None
    if domain is None:
        was_lost_here = entry is not None and entry.state is InstanceState.LOST and entry.recorded_node == node.node_id
        return DifferenceKind.NO_DOMAIN if was_lost_here else None
    if not domain.owned:
        return DifferenceKind.FOREIGN
    return DifferenceKind.NO_CHARGE if entry is None or entry.charged_node is None else DifferenceKind.CHARGED_ELSEWHERE


def _disk_problems(domain: Domain, entry: ExpectedInstance) -> list[str]:
    if not domain.owned or domain.adopted:
        return []
    problems = []
    if domain.pool != entry.pool:
        problems.append(f"its root disk is in pool {domain.pool}, and the ledger says {entry.pool}")
    if domain.lacks_root_file:
        problems.append(f"the file of its root disk is missing in pool {domain.pool}")
    if domain.data_disks or entry.stored_disks:
        problems += found_disks.problems(entry.data_disks, entry.unconfirmed_disks, domain)
    return problems

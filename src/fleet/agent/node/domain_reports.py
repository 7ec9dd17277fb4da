"""Reports the node's domains, which the control plane compares with the ledger."""

import threading
import time
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final

from fleet.agent.changes import update
from fleet.agent.disks import repair_disks
from fleet.hypervisor.contract import Hypervisor
from fleet.model.disks import ROOT
from fleet.model.domains.domain import ComparedNode, Domain
from fleet.model.domains.driver_errors import StorageOffline
from fleet.services.audit import found_disks
from fleet.services.audit.domain_comparison import compare_domains, compared_nodes, confirm_differences
from fleet.services.audit.domain_differences import DifferenceKind
from fleet.services.base.calls import ControlPlane
from fleet.services.operations.node import guests
from fleet.telemetry import get_logger, logged_errors

INTERVAL_SECONDS: Final = 180.0
RETRY_SECONDS: Final = 15.0
MEASURE_SECONDS: Final = 15.0
_OF_DISKS: Final = frozenset({DifferenceKind.DISK_SIZE, DifferenceKind.DATA_DISKS})

_log = get_logger(__name__)


def measured_domains(
    driver: Hypervisor, seconds: float | None = None, only: Collection[str] | None = None
) -> list[Domain]:
    """List the domains with the real size of their disks. The rest of a comparison does not depend on those."""
    domains = driver.domains()
    sizes: Mapping[str, Mapping[str, int]] = {}
    with logged_errors(_log, "disks.not_measured"):
        sizes = driver.some_disk_sizes(seconds=seconds, only=only) if domains else {}
    measured = []
    for domain in domains:
        sizes_gb = dict(sizes.get(domain.uuid, {}))
        root_gb = sizes_gb.pop(ROOT, None)
        measured.append(
            replace(domain, real_disk_gb=root_gb or None, real_data_disks_gb=sizes_gb, lacks_root_file=root_gb == 0)
        )
    return measured


@dataclass(frozen=True, slots=True)
class Comparison:
    control: ControlPlane
    drivers: Callable[[str], Hypervisor]
    served: Callable[[], Collection[int]]  # the ids of the worker's nodes
    writes_records: bool = False  # in place of a guest watcher, which a worker of many nodes lacks

    def run(self, stop: threading.Event) -> None:
        """Compare each node at once and then every few minutes, until `stop` is set."""
        # A node that is registered again keeps its id, but has lost its charges and is due at once.
        due: dict[tuple[int, int], float] = {}
        while not stop.is_set():
            now = time.monotonic()
            with logged_errors(_log, "domains.not_compared", "domains.comparison_broke"):
                served = self.control.call(compared_nodes, list(self.served()))
                keys = {node.node_id: (node.node_id, node.registered_at_us) for node in served}
                due_ids = {node_id for node_id, key in keys.items() if due.get(key, now) <= now}
                for node_id in self.compare(due_ids):
                    due[keys[node_id]] = time.monotonic() + INTERVAL_SECONDS
            stop.wait(RETRY_SECONDS)

    def compare(self, node_ids: Collection[int], with_other_disks: Collection[str] = ()) -> list[int]:
        """Compare these nodes once, and return those that could be compared.

        Network disks cost a call each. They are read for the guests `with_other_disks`, and while they differ.
        """
        if not node_ids:
            return []
        done = []
        for node in self.control.call(compared_nodes, list(node_ids)):
            with logged_errors(_log, "domains.not_compared", "domains.comparison_broke", node=node.name):
                self._compare(node, with_other_disks)
                done.append(node.node_id)
        return done

    def _compare(self, node: ComparedNode, with_other_disks: Collection[str]) -> None:
        differing = {uuid for uuid, kind in node.reported.items() if kind in _OF_DISKS}.union(with_other_disks)

        def listing() -> list[Domain]:
            # Only a rebuild needs the requests, which could exceed the size of a call.
            measured = measured_domains(self.drivers(node.name), MEASURE_SECONDS, only=differing)
            return [replace(domain, data_disks=found_disks.of_domain(domain), request={}) for domain in measured]

        domains = listing()
        suspected = {}
        if domains or node.is_charged:
            suspected = self.control.call(compare_domains, node.node_id, domains)
        for domain in domains:
            if domain.uuid in suspected:
                self._announce(node, domain)
        if suspected or node.reported:
            self.control.call(confirm_differences, node.node_id, listing(), suspected)
        if domains and self.writes_records:
            known = self.control.call(guests.listing, node.name)
            update.write_outdated(self.control, self.drivers(node.name), known, domains)
            by_uuid = {domain.uuid: domain for domain in domains}
            for guest in known:
                if guest.uuid in by_uuid:
                    repair_disks.request_if_needed(self.control, guest, by_uuid[guest.uuid])

    def _announce(self, node: ComparedNode, domain: Domain) -> None:
        """Tell the storage and the ledger of a domain that differs. A correction would outdate its record."""
        driver = self.drivers(node.name)
        with logged_errors(_log, "domain.not_marked", instance_id=domain.uuid), suppress(StorageOffline):
            driver.mark_folders(domain.uuid, domain.pools)
        with logged_errors(_log, "record.not_offered", instance_id=domain.uuid):
            record = driver.read_record(domain.uuid) if domain.revision else None
            if record is not None:
                self.control.call(guests.offer_record, domain.uuid, record)

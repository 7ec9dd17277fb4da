"""What must hold after each case of the kill matrix."""

from __future__ import annotations

from collections import Counter
from typing import Any, Final

from fleet.ledger.capacity import charges
from fleet.model.disks import DEFAULT_POOL, gb_by_pool
from fleet.model.domains.domain import DomainState
from fleet.model.lifecycle import InstanceState, Origin
from tests.faults.cluster import NODES, Cluster
from tests.support.ledger.fleet_setup import rows

UNFINISHED: Final = """
    SELECT kind, state, error FROM operations WHERE finished_at IS NULL
    UNION ALL SELECT kind, state, reason FROM tasks WHERE finished_at IS NULL
    UNION ALL SELECT name, state, error FROM instances WHERE state NOT IN ('running', 'stopped', 'error', 'deleted')
"""
DOMAIN_STATES: Final = {InstanceState.RUNNING: DomainState.RUNNING, InstanceState.STOPPED: DomainState.SHUT_OFF}
Facts = Counter[tuple[Any, ...]]


def await_agreement(cluster: Cluster) -> None:
    """Wait until all work has ended, and each instance has one domain and one charge of its size on its node."""
    rig = cluster.rig
    problems: dict[str, Any] = {}

    def agree() -> bool:
        problems.update(unfinished=rows(rig.db, UNFINISHED))
        if problems["unfinished"]:
            cluster.sweep()
            return False
        expected, seen = _expected(cluster), _seen(cluster)
        problems.update(missing=expected - seen, unexpected=seen - expected)
        # A node that has restarted requests the start of its guests, which may have come during the comparison.
        return seen == expected and not rows(rig.db, UNFINISHED)

    try:
        cluster.wait(agree, "nodes and ledger agree")
    except TimeoutError as error:
        error.add_note(str(problems))
        raise
    assert rows(rig.db, "SELECT * FROM charges WHERE settled_at IS NULL") == []
    assert rig.differences() == []


def _expected(cluster: Cluster) -> Facts:
    facts: Facts = Counter()
    for row in rows(cluster.rig.db, "SELECT uuid FROM instances WHERE state IN ('running', 'stopped')"):
        one = cluster.rig.instance(row["uuid"])
        disks = one.rescue.charged(one.disks) if one.rescue else one.disks
        facts["charge", one.node_id, one.uuid, one.cpus, one.memory_mb, gb_by_pool(disks)[DEFAULT_POOL]] += 1
        if one.external:
            continue
        facts["domain", one.node, one.uuid, DOMAIN_STATES.get(one.state), *one.size] += 1
        if cluster.hosts:
            if one.origin is not Origin.ADOPTED:
                facts["folder", one.node, one.uuid] += 1
            facts["qemu", one.node] += one.state is InstanceState.RUNNING
    return facts


def _seen(cluster: Cluster) -> Facts:
    facts: Facts = Counter()
    for held in charges.everything(cluster.rig.db):
        size = held.amounts
        facts["charge", held.node_id, held.instance_uuid, size.cpus, size.memory_mb, size.disk_gb] += 1
    for node in NODES:
        driver = cluster.rig.driver(node)
        for one in driver.domains():
            if one.owned and not one.adopted:
                size = tuple(driver.sizes(one.uuid).current)
            else:  # `sizes` asks for fleet's root disk
                size = (one.vcpus, one.memory_mb, one.disk_gb)
            facts["domain", node, one.uuid, one.state, *size] += 1
        if cluster.hosts:
            folders = (cluster.folder / node / "guests").glob("[0-9a-f]*")
            facts.update(("folder", node, one.name) for one in folders if ".evacuated-" not in one.name)
            facts["qemu", node] += len(cluster.processes(node, "qemu"))
    return facts

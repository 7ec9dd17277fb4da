"""Steps that prepare a ledger without the API.

Only a release's own code can write its ledger. So `run` executes this file with that code, and the file may import
only those names of fleet that the peer has too.
"""

import json
import random
import subprocess
import sys
from collections.abc import Callable
from itertools import count
from uuid import uuid4

from fleet.ledger.apply import apply
from fleet.ledger.checks import event_counts
from fleet.ledger.db.database import Database
from fleet.ledger.db.row_by_row import chunks
from fleet.ledger.plan import AddCharge, Guards, Plan
from fleet.ledger.records.access import namespaces
from fleet.ledger.records.control_plane import leases
from fleet.ledger.records.instances import NewInstance
from fleet.model.access.actor import FLEET
from fleet.model.lifecycle import InstanceState
from fleet.model.request import InstanceRequest
from tests.support.ledger.fleet_setup import rows
from tests.support.scale.production_site import ProductionSite

REPLICAS = 3
LEASE_SECONDS = 3600
STEP_SECONDS_MAX = 900
CHARGES = "SELECT 1 FROM charges"


def run(site: ProductionSite, step: Callable[..., None], *arguments: float) -> None:
    command = site.release.python(__file__, site.database_url, step.__name__, json.dumps(arguments))
    subprocess.run(command, check=True, timeout=STEP_SECONDS_MAX)


def count_events(database: Database) -> None:
    """Do what the reconciler does for the counters of `/metrics`."""
    lease = leases.acquire(database, "reconciler", "bench", LEASE_SECONDS)
    while event_counts.advance_stored(database, lease):
        pass


def fill_up(database: Database, fill: float, rules_share: float) -> None:
    """Add guests of 1 to 8 vCPUs and 1 to 32 GiB until the memory of each node is about this full."""
    namespaces.ensure(database, "shop")
    draw = random.Random(fill)
    with_rule = count()
    plans = []
    nodes = rows(database, "SELECT node_id, limit_memory_mb, used_memory_mb FROM scheduler_node_capacity")
    for node in nodes:
        wanted_mb = node["limit_memory_mb"] * (fill + draw.uniform(-0.05, 0.05)) - node["used_memory_mb"]
        groups = set()
        while wanted_mb >= 1024:
            cpus = draw.choice([1, 2, 4, 8])
            body = {"cpus": cpus, "memory_mb": cpus * draw.choice([1024, 2048, 4096]), "disk_gb": 20}
            if body["memory_mb"] > wanted_mb:
                wanted_mb -= 1024  # else small guests would fill every gap
                continue
            if draw.random() < rules_share:
                group = next(with_rule) % (2 * len(nodes) // REPLICAS)
                assert group not in groups
                groups.add(group)
                body["tags"] = {"group": str(group)}
                body["placement_rules"] = [{"resource": "virtual_machine", "operator": "has_not", "tags": body["tags"]}]
            wanted_mb -= body["memory_mb"]
            plans.append(_running(node["node_id"], InstanceRequest.model_validate(body)))
    charges_before = len(rows(database, CHARGES))
    for batch in chunks(plans, 250):
        apply(database, batch)
    assert len(rows(database, CHARGES)) == charges_before + len(plans)


def _running(node_id: int, request: InstanceRequest) -> Plan:
    uuid = str(uuid4())
    return Plan(
        charge=AddCharge(
            instance_uuid=uuid, namespace="shop", node_id=node_id, amounts=request.amounts(), settled=True
        ),
        guards=Guards(sample_age_max_seconds=900),
        instance=NewInstance(uuid, "shop", request, state=InstanceState.RUNNING, by=FLEET),
    )


def _main(database_url: str, step: str, arguments: str) -> None:
    globals()[step](Database(database_url), *json.loads(arguments))


if __name__ == "__main__":
    _main(*sys.argv[1:])

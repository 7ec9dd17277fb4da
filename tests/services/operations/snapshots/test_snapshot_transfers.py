"""What a node's token may read from the store, over HTTP."""

import hashlib

import pytest

from fleet.ledger.records import operations
from fleet.model.access.actor import FLEET
from fleet.model.base.units import MIB
from fleet.services.access.authentication import Caller
from fleet.services.inventory import nodes
from fleet.services.operations.snapshots.restore import restore_instance
from fleet.services.operations.snapshots.snapshot import take_snapshot
from tests.support.api.api_client import client_for
from tests.support.ledger.fleet_setup import execute
from tests.support.rigs import sites
from tests.support.rigs.disk_snapshots import stop, taken
from tests.support.rigs.sites import Outage

pytestmark = pytest.mark.system

site = sites.site_on_emptied_ledger


def read(site: Outage, node: str, leased, path: str):
    caller = Caller(namespace="", node=node, node_id=nodes.get(site.db, node).node_id)
    query = {"lease": leased.number}
    if path != "variables":
        query |= {"offset": 0, "count": MIB}
    return client_for(site.context, lambda: caller).get(
        f"/nodes/{node}/operations/{leased.uuid}/snapshot/{path}", params=query
    )


def test_node_reads_only_what_it_restores_while_it_holds_the_lease(site: Outage) -> None:
    (uuid,) = site.fill(1)
    stop(site, uuid)
    source = taken(site, uuid)
    leased = operations.lease(
        site.db, restore_instance(site.context, uuid, None, source.uuid, by=FLEET).operation_id, "w", 60
    )
    disk = f"disks/root/files/{source.uuid}"

    assert hashlib.sha256(read(site, "n1", leased, disk).content).hexdigest() == source.sha256
    assert "has no UEFI variables" in read(site, "n1", leased, "variables").text
    for path in (disk, "variables"):
        assert read(site, "n2", leased, path).json()["code"] == "lease_lost"
    execute(site.db, "UPDATE operations SET lease_number = lease_number + 1")
    assert read(site, "n1", leased, disk).json()["code"] == "lease_lost"


def test_node_that_takes_a_snapshot_reads_none(site: Outage) -> None:
    (uuid,) = site.fill(1)
    leased = operations.lease(site.db, take_snapshot(site.context, uuid, None, None, by=FLEET).operation_id, "w", 60)

    assert read(site, "n1", leased, "variables").status_code == 403

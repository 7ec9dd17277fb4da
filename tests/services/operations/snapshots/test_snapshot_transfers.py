"""What a node's token may write to the store and read from it, over HTTP."""

import hashlib
from pathlib import Path

import pytest

from fleet.ledger.records import operations
from fleet.model.errors import Conflict
from fleet.model.units import GIB
from fleet.services.access.authentication import Caller
from fleet.services.inventory import nodes
from fleet.services.operations.snapshots import snapshot
from fleet.services.operations.snapshots.restore import restore_instance
from fleet.services.operations.snapshots.snapshot import take_snapshot
from fleet.storage.formats.empty_qcow2 import write_empty_qcow2
from tests.support.api.api_client import client_for
from tests.support.ledger.fleet_setup import execute
from tests.support.rigs import sites
from tests.support.rigs.disk_snapshots import stop, store_of, taken
from tests.support.rigs.sites import Outage

pytestmark = pytest.mark.system

site = sites.site_on_emptied_ledger


def transfer(site: Outage, method: str, node: str, leased, content: bytes | None = None):
    caller = Caller(namespace="", node=node, node_id=nodes.get(site.db, node).node_id)
    path = f"/nodes/{node}/operations/{leased.uuid}/snapshot/disk?lease={leased.number}"
    return client_for(site.context, lambda: caller).request(method, path, content=content)


def test_node_reads_only_what_it_restores_while_it_holds_the_lease(site: Outage) -> None:
    (uuid,) = site.fill(1)
    stop(site, uuid)
    source = taken(site, uuid)
    leased = operations.lease(site.db, restore_instance(site.context, uuid, None, source.uuid).operation_id, "w", 60)

    assert hashlib.sha256(transfer(site, "GET", "n1", leased).content).hexdigest() == source.sha256
    assert transfer(site, "PUT", "n1", leased, b"x").status_code == 403
    assert transfer(site, "GET", "n2", leased).json()["code"] == "lease_lost"
    execute(site.db, "UPDATE operations SET lease_number = lease_number + 1")
    assert transfer(site, "GET", "n1", leased).json()["code"] == "lease_lost"


def test_node_writes_only_a_whole_disk_of_the_size_that_it_reserved(site: Outage, tmp_path: Path) -> None:
    (uuid,) = site.fill(1)
    leased = operations.lease(site.db, take_snapshot(site.context, uuid, None, None).operation_id, "w", 60)
    node = site.as_node("n1")
    write_empty_qcow2(tmp_path / "overlay", GIB, tmp_path / "base.raw")
    overlay = (tmp_path / "overlay").read_bytes()

    assert transfer(site, "GET", "n1", leased).status_code == 403
    assert "no space is reserved" in transfer(site, "PUT", "n1", leased, overlay).text
    with pytest.raises(Conflict, match="too many"):
        node.call(snapshot.reserve, leased, 2 * GIB, 0)
    node.call(snapshot.reserve, leased, len(overlay), 0)
    assert transfer(site, "PUT", "n2", leased, overlay).json()["code"] == "lease_lost"
    assert "is longer" in transfer(site, "PUT", "n1", leased, overlay + b"x").text
    assert "ended after" in transfer(site, "PUT", "n1", leased, overlay[:-1]).text
    assert store_of(site).incoming_uuids() == set()

    assert transfer(site, "PUT", "n1", leased, overlay).status_code == 204
    with pytest.raises(Conflict, match="SHA-256"):
        node.call(snapshot.done, leased, "0" * 64, "", frozen=False)
    with pytest.raises(Conflict, match="backing file"):
        node.call(snapshot.done, leased, hashlib.sha256(overlay).hexdigest(), "", frozen=False)
    assert store_of(site).uuids() == set()

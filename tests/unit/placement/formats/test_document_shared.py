"""A cluster view document whose nodes name a shared storage."""

from __future__ import annotations

from fleet.placement.columns import LEDGER_AT
from fleet.placement.formats.document import read_document
from tests.documents import a_document, a_node


def test_computed_counters_hold_each_disk_of_storage_once() -> None:
    storages = {"a": "nfs", "b": "nfs", "c": "nfs", "d": ""}
    nodes = [{**a_node(name=name, without=["capacity"]), "storage": storage} for name, storage in storages.items()]
    instances = [
        {"uuid": "inside", "node": "a", "incoming_node": "b", "disk_gb": 10},
        {"uuid": "arriving", "node": "d", "incoming_node": "b", "disk_gb": 3},
    ]

    rows = read_document(a_document(*nodes, instances=instances)).ledger.T

    assert [row[LEDGER_AT["used_disk_gb"]] for row in rows] == [13, 13, 13, 3]
    assert [row[LEDGER_AT["pending_disk_gb"]] for row in rows] == [3, 3, 3, 0]

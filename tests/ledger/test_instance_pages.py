"""Pages of instances are bounded by count and by bytes."""

import json

import pytest

from fleet.ledger.records import instances
from tests.support import fleet_setup


@pytest.mark.parametrize(
    ("limit", "bytes_max", "sizes"), [(1000, 2500, [3, 3]), (1000, 1, [1] * 6), (4, 10**6, [4, 2]), (6, 10**6, [6])]
)
def test_pages_list_each_instance_once_and_read_little_more(db, monkeypatch, limit, bytes_max, sizes):
    node_id = fleet_setup.node(db, cpus=8)
    uuids = [fleet_setup.admitted(db, fleet_setup.ask(node_id)) for _ in range(6)]
    body = json.dumps({"metadata": {"note": "x" * 1000}})
    fleet_setup.execute(db, "UPDATE instances SET request = :body, created_at = 1", body=body)
    monkeypatch.setattr(instances, "PAGE_BYTES_MAX", bytes_max)
    monkeypatch.setattr(instances, "ROWS_PER_READ", 2)
    loaded, decode = [], instances.LIST.decode
    monkeypatch.setattr(instances.LIST, "decode", lambda *row: loaded.append(row) or decode(*row))

    listed, cursor = [], None
    for size in sizes:
        loaded.clear()
        views, cursor = instances.page(db, None, limit, cursor)
        assert len(views) == size >= len(loaded) - 1
        listed += [view.uuid for view in views]

    assert (listed, cursor) == (sorted(uuids, reverse=True), None)

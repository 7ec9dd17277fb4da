"""Pages of instances are bounded by count and by bytes."""

import json
from dataclasses import replace

import pytest

from fleet.ledger.records import instances
from fleet.model.access.reach import Reach
from fleet.model.request import InstanceRequest
from tests.support.ledger import fleet_setup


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


def test_search_matches_parts_of_names_and_all_given_tags(db):
    node_id = fleet_setup.node(db, cpus=8)
    for name, tags in {"Web-1": {"role": "web", "canary": ""}, "web_2": {"role": "web"}, "db": {"role": "db"}}.items():
        plan = fleet_setup.plan_of(fleet_setup.ask(node_id))
        request = InstanceRequest(name=name, cpus=1, memory_mb=1, tags=tags)
        fleet_setup.applied(db, replace(plan, instance=replace(plan.instance, request=request)))

    def found(namespace=None, **filters):
        return {view.name for view in instances.page(db, Reach.of(namespace), 10, **filters)[0]}

    assert found(search="wEB") == found(tags=[("role", "web")]) == {"Web-1", "web_2"}
    assert found(search="_") == {"web_2"}
    owner = plan.instance.namespace
    assert found(search=f"{owner.upper()}/web") == found(owner, search=f"{owner}/web") == {"Web-1", "web_2"}
    assert found(search=f"{owner}/") == {"Web-1", "web_2", "db"}
    assert found(search="other/web") == found("other", search=f"{owner}/web") == found(search="/web") == set()
    assert found(search=plan.instance.uuid[:8]) == {"db"}
    assert found(tags=[("role", None), ("canary", "")]) == {"Web-1"}
    assert found(search="%") == found("other", search="web") == found(search="db", tags=[("role", "web")]) == set()


def test_search_finds_reported_and_reserved_addresses(db):
    node_id = fleet_setup.node(db, cpus=8)
    named = {"addresses": ["192.0.2.10/24"], "gateways": ["192.0.2.254"], "mac": "52:54:00:ab:cd:ef"}
    requests = {"reports": {}, "named": {"networks": ["lan"], "fixed_addresses": {"lan": named}}, "v2.10": {}}
    for name, fields in requests.items():
        plan = fleet_setup.plan_of(fleet_setup.ask(node_id))
        request = InstanceRequest(name=name, cpus=1, memory_mb=1, **fields)
        fleet_setup.applied(db, replace(plan, instance=replace(plan.instance, request=request)))
    report = json.dumps({"addresses": ["192.0.2.1", "2001:db8::50"], "ports": {"22": "127.0.0.1:40001"}})
    fleet_setup.execute(db, "UPDATE instances SET guest = :report WHERE name = 'reports'", report=report)

    def found(text, namespace=None):
        return {view.name for view in instances.page(db, Reach.of(namespace), 10, search=text)[0]}

    assert found("192.0.2.") == {"reports", "named"}
    assert found("192.0.2.1") == found("2001:DB8:0::50") == found("2001:db8::") == found(":40001") == {"reports"}
    assert found("192.0.2.10") == found("00:AB:CD:EF") == {"named"}
    assert found("2.10") == {"named", "v2.10"}
    assert found("192.0.2.254") == found("192.0.2.1", "other") == found("192") == set()

"""The audit trail finds objects and authors by the names that users know."""

import pytest

from tests.support.api.served import As

pytestmark = pytest.mark.parametrize("served", ["mariadb", "sqlite"], indirect=True)


def found(admin, query):
    items = admin.get(f"/admin/events?newest_first=false&{query}").raise_for_status().json()["items"]
    return [event["message"] for event in items]


def test_setting_and_deleted_network_are_objects(admin):
    for key in ("FENCE_MAX_PER_HOUR", "MIGRATION_BANDWIDTH_MB"):
        admin.put(f"/admin/config/{key}", {"value": 7}).raise_for_status()
    for name in ("prod", "backup"):
        admin.post("/networks", {"name": name, "node_network": f"lan-{name}"}).raise_for_status()
    admin.delete("/networks/prod").raise_for_status()

    assert found(admin, "object_id=fence_max_per_hour") == ["configuration changed"]
    assert found(admin, "object_id=prod") == ["network created", "network deleted"]
    assert found(admin, "object_id=prod&object_type=node") == []
    admin.post("/auth/namespaces", {"name": "backup"}).raise_for_status()
    assert found(admin, "object_id=backup") == ["network created", "namespace created"]


def test_deleted_key_is_an_object_and_an_author(served, admin):
    for namespace in ("lab", "shop"):
        admin.post("/auth/namespaces", {"name": namespace}).raise_for_status()
        key = admin.post(f"/auth/namespaces/{namespace}/keys", {"name": "ann"}).json()["key"]
        with As.login(served.url, namespace, key) as ann:
            ann.call("PATCH", "/snapshot-policy", {"every_seconds": 86400}).raise_for_status()
    admin.delete("/auth/namespaces/shop/keys/ann").raise_for_status()

    assert found(admin, "object_id=shop/ann") == ["key created", "key deleted"]
    assert found(admin, "object_id=ann&message=key*") == ["key created", "key created", "key deleted"]
    assert found(admin, "by=ann") == 2 * ["snapshot policy set"]
    assert found(admin, "by=ann&object_id=shop") == ["snapshot policy set"]
    assert found(admin, "by=an") == []
    assert found(admin, "by=ann&message=signed in") == 2 * ["signed in"]
    assert found(admin, "object_id=shop/ann&message=signed in") == ["signed in"]
    assert found(admin, "by=shop/&sign_ins=true") == ["signed in", "snapshot policy set"]
    assert "signed in" not in found(admin, "") + found(admin, "acts=true")
    assert found(admin, "object_type=key&by=system/") == ["key created", "key created", "key deleted"]

"""The client's table of routes against the API."""

import re

import pytest

from fleet.client import InvalidArgument
from fleet.client.routes import honours_key, is_repeatable
from tests.support.api.api_client import admin_on_sqlite


def test_keys_go_to_exactly_the_routes_that_honour_them(tmp_path):
    with admin_on_sqlite(tmp_path) as admin:
        paths = admin.get("/openapi.json").json()["paths"]
    posts = {re.sub(r"\{\w+\}", "x", path): methods["post"] for path, methods in paths.items() if "post" in methods}

    declared = {
        path
        for path, route in posts.items()
        if "idempotency-key" in {parameter["name"].lower() for parameter in route.get("parameters", ())}
    }

    assert "/instances" in declared
    assert {path for path in posts if honours_key("POST", path)} == declared


def test_delete_of_an_instance_is_repeated_only_by_uuid():
    assert is_repeatable("DELETE", "/instances/0b9c6f0e-6c53-4c5e-9a53-7d1f1f4e2a10?delete_disks=true", has_key=False)
    assert not is_repeatable("DELETE", "/instances/web?delete_disks=true", has_key=False)


def test_removal_of_a_disk_is_repeated_only_with_its_key():
    assert honours_key("DELETE", "/instances/db/disks/logs")
    assert is_repeatable("DELETE", "/instances/db/disks/logs", has_key=True)
    assert not is_repeatable("DELETE", "/instances/db/disks/logs", has_key=False)


def test_name_cannot_address_another_route(client, api):
    client.images.delete("a/../b?c")

    assert api.seen[0].path == "/images/a%2F..%2Fb%3Fc"
    with pytest.raises(InvalidArgument, match="empty"):
        client.images.delete("")

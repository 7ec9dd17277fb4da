"""A route that takes no body refuses one, so that no request acts on another object than its sender meant."""

import re

import pytest
from fastapi.routing import APIRoute

from fleet.api.app import application
from tests.support.api.api_client import admin_on_sqlite

UUID = "00000000-0000-4000-8000-000000000000"
RAW_BODIES = {
    ("PUT", "/images/copies/{sha256}"),
    ("PUT", "/images/files/{sha256}"),
    ("PUT", "/nodes/{name}/operations/{uuid}/snapshot/{part}/pieces"),
    ("PUT", "/snapshot-imports/{uuid}/disks/{disk}"),
    ("PUT", "/snapshot-imports/{uuid}/variables"),
    ("POST", "/nodes/{name}/calls/{call_name}"),
}
# They refuse the admin's token before they look at the body.
FOR_HOSTS = {"send_copy", "wake_mirror", "read_back", "download_variables", "download_range"}
WITHOUT_BODY = [
    (method, re.sub(r"{\w+}", UUID, route.path))
    for route in application("test").routes
    if isinstance(route, APIRoute) and route.body_field is None and route.name not in FOR_HOSTS
    for method in route.methods
    if (method, route.path) not in RAW_BODIES
]


@pytest.fixture
def admin(tmp_path):
    with admin_on_sqlite(tmp_path) as caller:
        yield caller


def test_every_route_without_a_body_refuses_a_field(admin):
    assert ("DELETE", f"/instances/{UUID}") in WITHOUT_BODY
    for method, path in WITHOUT_BODY:
        answer = admin.call(method, path, {"namespace": "two"})

        assert answer.status_code == 400, (method, path)
        if method != "HEAD":
            [error] = answer.json()["errors"]
            assert error["field"] == "namespace", (method, path)


@pytest.mark.system
def test_every_route_without_a_body_accepts_an_empty_one(admin):
    for method, path in WITHOUT_BODY:
        expected = admin.call(method, path).status_code
        for content in (b"", b"{}", b"null", b" { }\n"):
            assert admin.raw(method, path, content).status_code == expected, (method, path, content)


@pytest.mark.parametrize(
    ("content", "media_type"),
    [
        (b'{"lost": null}', "application/json"),
        (b'{"lost": true}', "text/plain"),
        (b"lost=true", "application/x-www-form-urlencoded"),
        (b"[]", "application/json"),
        (b"false", "application/json"),
        (b"\xff", "application/octet-stream"),
        ([b'{"lost"', b": true}"], "application/json"),  # chunked, so without Content-Length
    ],
)
def test_refused_delete_changes_nothing(admin, content, media_type):
    admin.post("/nodes", {"name": "n1", "backend": "simulated"})

    answer = admin.raw("DELETE", "/nodes/n1", content, **{"Content-Type": media_type})

    assert (answer.status_code, answer.json()["code"]) == (400, "invalid_request")
    assert admin.get("/nodes/n1").status_code == 200

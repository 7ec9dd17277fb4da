"""Each route with each role, against `access.toml`. Nothing here reads the table of permissions."""

import re
import tomllib
from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest
from starlette.routing import Route
from starlette.testclient import TestClient, WebSocketDenialResponse

from fleet.api.access import needs
from fleet.api.app import application
from fleet.api.routers import health
from fleet.api.routing import make_router
from fleet.model.access.permissions import Permission
from tests.support.api.api_client import admin_on_sqlite
from tests.support.api.routes import all_routes, names_of
from tests.support.api.served import METRICS, As

EXPECTED = tomllib.loads(Path(__file__).with_name("access.toml").read_text())
RIGHTS = {
    "viewer": {"role": "viewer"},
    "tagged-viewer": {"role": "viewer", "tag": "role=web"},
    "operator": {"role": "operator"},
    "tagged-operator": {"role": "operator", "tag": "role=web"},
    "owner": {"role": "owner"},
}


def in_both(*keys: str) -> set[str]:
    return {f"{namespace}/{key}" for namespace in ("shop", "system") for key in keys}


AUDIENCES = {
    "anyone": in_both(*RIGHTS) | {"node", "stranger"},
    "every_key": in_both(*RIGHTS),
    "every_key_and_node": in_both(*RIGHTS) | {"node"},
    "keys_without_tag": in_both("viewer", "operator", "owner"),
    "operators_and_owners": in_both("operator", "tagged-operator", "owner"),
    "owners": in_both("owner"),
    "admin_and_its_viewer": {"system/owner", "system/viewer"},
    "admin": {"system/owner"},
    "admin_and_node": {"system/owner", "node"},
    "node": {"node"},
    "no_key_or_node": set(),
}
ABSENT = "00000000-0000-4000-8000-000000000000"
REFUSED = {401, 403}
# A permitted request then ends at its validation, and changes nothing.
INVALID_BODY = {"no_such_field": 1}

Tokens = dict[str, dict[str, str]]  # by caller: its headers


@pytest.fixture(scope="module")
def admin(tmp_path_factory: pytest.TempPathFactory) -> Iterator[As]:
    with admin_on_sqlite(tmp_path_factory.mktemp("access")) as admin:
        yield admin


@pytest.fixture(scope="module")
def tokens(admin: As) -> Tokens:
    admin.post("/auth/namespaces", {"name": "shop"}).raise_for_status()
    for node in ("n1", "usable"):  # the calls of n1 name no release, so it takes no instance afterwards
        admin.post("/nodes", {"name": node, "backend": "simulated", "labels": {"rack": "north"}}).raise_for_status()
    admin.put("/admin/config/NODE_METRICS_MAX_AGE_SECONDS", {"value": 900}).raise_for_status()
    admin.put("/admin/config/SHOW_NODES_TO_TENANTS", {"value": False}).raise_for_status()
    admin.put("/nodes/usable/metrics", {"metrics": METRICS}).raise_for_status()
    found = {"node": admin.post("/nodes/n1/token", {}).json()["token"], "stranger": ""}
    for caller in in_both(*RIGHTS):
        namespace, name = caller.split("/")
        key = admin.post(f"/auth/namespaces/{namespace}/keys", {"name": name, **RIGHTS[name]}).json()["key"]
        found[caller] = admin.client.post("/auth", json={"namespace": namespace, "key": key}).json()["token"]
    del admin.client.app.state.authenticator.cached  # with the real cache, thousands of requests need no query
    return {caller: {"Authorization": f"Bearer {token}"} for caller, token in found.items()}


def answer_to(client: TestClient, route: str, headers: dict[str, str], body: dict) -> httpx.Response:
    method, template = route.split()
    path = re.sub(r"\{.*?\}", "n1", template.replace("{uuid}", ABSENT))
    if method != "WS":
        return client.request(method, path, headers=headers, json=body)
    with pytest.raises(WebSocketDenialResponse) as denial, client.websocket_connect(path, headers=headers):
        pass
    return denial.value


def admitted(client: TestClient, tokens: Tokens, route: str, body: dict) -> set[str]:
    statuses = {caller: answer_to(client, route, headers, body).status_code for caller, headers in tokens.items()}
    assert max(statuses.values()) < 500, (route, statuses)
    return {caller for caller, status in statuses.items() if status not in REFUSED}


def test_each_route_has_one_line() -> None:
    served = {name for route in all_routes() for name in names_of(route)}

    listed = [route for routes in EXPECTED["routes"].values() for route in routes]

    assert served - set(listed) == set(), "add these to access.toml"
    assert sorted(listed) == sorted(served)


@pytest.mark.parametrize("audience", EXPECTED["routes"])
def test_each_route_admits_exactly_its_audience(admin: As, tokens: Tokens, audience: str) -> None:
    for route in EXPECTED["routes"][audience]:
        assert admitted(admin.client, tokens, route, INVALID_BODY) == AUDIENCES[audience], route


def test_a_dry_run_opens_only_the_previews(admin: As, tokens: Tokens) -> None:
    previews = {route: AUDIENCES[audience] for audience, routes in EXPECTED["previews"].items() for route in routes}
    body = {"dry_run": True, **INVALID_BODY}
    for route, audience in previews.items():
        assert admitted(admin.client, tokens, route, body) == audience, route

    for audience, routes in EXPECTED["routes"].items():
        if "system/viewer" not in AUDIENCES[audience]:  # who may see all that a preview can show
            for route in set(routes) - set(previews):
                assert answer_to(admin.client, route, tokens["system/viewer"], body).status_code in REFUSED, route


def test_a_node_acts_for_no_other_node(admin: As, tokens: Tokens) -> None:
    for route in (*EXPECTED["routes"]["node"], "PUT /nodes/{name}/metrics"):
        answer = answer_to(admin.client, route.replace("{name}", "n2"), tokens["node"], INVALID_BODY)

        assert answer.status_code == 403, route


@pytest.mark.parametrize(
    ("caller", "route", "reason", "needed"),
    [
        ("shop/viewer", "POST /instances/{uuid}/stop", "is read-only", "operator or owner"),
        ("shop/operator", "DELETE /instances/{uuid}", "has the role operator", "owner"),
        (
            "shop/tagged-viewer",
            "GET /quotas",
            "is limited to the tag role=web",
            "viewer, operator or owner, without a tag",
        ),
        ("shop/owner", "POST /nodes", "is not the admin", "owner in the namespace system"),
        (
            "system/operator",
            "GET /nodes",
            "has the role operator",
            "viewer or owner in the namespace system, without a tag",
        ),
    ],
)
def test_a_refusal_names_the_needed_role(
    admin: As, tokens: Tokens, caller: str, route: str, reason: str, needed: str
) -> None:
    problem = answer_to(admin.client, route, tokens[caller], {}).json()

    assert problem["detail"].startswith(f"the key {caller} {reason}, and may not ")
    assert problem["detail"].endswith(f"; that needs the role {needed}")
    assert problem.get("read_only", False) == (reason == "is read-only")


@pytest.mark.parametrize(("caller", "is_told"), [("system/viewer", True), ("system/operator", False)])
@pytest.mark.parametrize("path", ["/placements/explain", "/instances/batch"])
def test_only_who_sees_nodes_learns_their_labels(
    admin: As, tokens: Tokens, path: str, caller: str, is_told: bool
) -> None:
    rule = {"resource": "metal_server", "operator": "has_not", "tags": {"rack": "North"}}
    request = {"cpus": 1, "memory_mb": 64, "placement_rules": [rule]}
    body = request if path.endswith("explain") else {"instance": request, "count": 2, "dry_run": True}

    answer = admin.client.post(path, headers=tokens[caller], json=body)

    assert answer.status_code == 200, answer.text
    assert ("rack=north" in answer.text) == is_told


def test_the_api_does_not_start_with_a_route_without_a_permission(monkeypatch: pytest.MonkeyPatch) -> None:
    def forgotten() -> None: ...

    with pytest.raises(TypeError, match="declares no permission"):
        make_router("test").get("/forgotten")(forgotten)

    monkeypatch.setattr(health.router, "routes", [Route("/forgotten", forgotten)])
    with pytest.raises(TypeError, match="declares no permission"):
        application("test")


def test_a_route_has_only_one_permission() -> None:
    @needs(Permission.MANAGE_CLUSTER)
    def twice() -> None: ...

    with pytest.raises(TypeError, match="a second permission"):
        needs(Permission.PUBLIC)(twice)

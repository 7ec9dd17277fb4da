"""Authorization: a tenant cannot read, change or detect objects of another namespace."""

from __future__ import annotations

import re
import time
import uuid
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any

import httpx
import jwt
import pytest

from fleet.release import RELEASE
from tests.servers import wait_until
from tests.support.api.served import SECRET, As, Names, Served, assert_problem, calling_from, somewhere

pytestmark = pytest.mark.system

SHAPE = {"cpus": 1, "memory_mb": 128, "disk_gb": 1}
KEY_LIVES = (3, 12, 48, 192)
"""Key lifetimes in seconds. The next is tried if a key expires before its first use."""

WHOLE_SECONDS = timedelta(seconds=2)
"""Token start and lifetime are whole seconds, so a token may expire this long before its key."""


@dataclass
class Two:
    """An owner with an instance, and another tenant."""

    owner: As
    owner_name: str
    other: As
    other_name: str
    instance: dict[str, Any]


@pytest.fixture
def two(served: Served, new_name: Names) -> Iterator[Two]:
    served.node("access", memory_max=2**20, memory_available=2**20)
    owner_name, other_name = new_name("owner"), new_name("other")
    with served.namespace(owner_name) as owner, served.namespace(other_name) as other:
        made = owner.post("/instances", SHAPE)
        assert made.status_code == 201, made.text
        yield Two(owner, owner_name, other, other_name, made.json())


def without_incident(answer: httpx.Response) -> tuple[int, Any, set[str]]:
    return answer.status_code, answer.json(), set(answer.headers) - {"date"}


def test_foreign_object_is_indistinguishable_from_missing_one(two: Two) -> None:
    mine, missing = two.instance, str(uuid.uuid4())
    pairs = [
        ("GET", f"/instances/{mine['uuid']}", f"/instances/{missing}", None),
        ("DELETE", f"/instances/{mine['uuid']}", f"/instances/{missing}", None),
        ("GET", f"/instances/{mine['uuid']}/events", f"/instances/{missing}/events", None),
        ("GET", f"/decisions/{mine['decision_id']}/events", f"/decisions/{missing}/events", None),
        ("POST", f"/instances/{mine['uuid']}/stop", f"/instances/{missing}/stop", None),
        ("POST", f"/instances/{mine['uuid']}/migrate", f"/instances/{missing}/migrate", {}),
        ("GET", f"/decisions/{mine['decision_id']}", f"/decisions/{missing}", None),
        ("GET", f"/operations/{mine['operation_id']}", f"/operations/{missing}", None),
        ("GET", f"/auth/namespaces/{two.owner_name}", "/auth/namespaces/nobody", None),
        ("GET", f"/auth/namespaces/{two.owner_name}/keys", "/auth/namespaces/nobody/keys", None),
        ("GET", f"/auth/namespaces/{two.owner_name}/events", "/auth/namespaces/nobody/events", None),
        ("POST", f"/auth/namespaces/{two.owner_name}/keys", "/auth/namespaces/nobody/keys", {"name": "mine"}),
        ("DELETE", f"/auth/namespaces/{two.owner_name}/keys/first", "/auth/namespaces/nobody/keys/first", None),
        ("GET", f"/instances?namespace={two.owner_name}", "/instances?namespace=nobody", None),
    ]
    for method, existing, absent, body in pairs:
        seen = two.other.call(method, existing, body)
        not_there = two.other.call(method, absent, body)

        assert_problem(seen, 404, "not_found")
        assert without_incident(seen) == without_incident(not_there), (method, existing)


def test_nothing_is_placed_in_another_namespace(two: Two) -> None:
    for path in ("/instances", "/placements/explain"):
        theirs = two.other.post(path, {**SHAPE, "namespace": two.owner_name})
        missing = two.other.post(path, {**SHAPE, "namespace": "nobody"})

        assert_problem(theirs, 404, "not_found")
        assert theirs.json() == missing.json()
    assert [item["uuid"] for item in two.owner.get("/instances").json()["items"]] == [two.instance["uuid"]]


def test_lists_contain_only_own_objects(two: Two) -> None:
    for path in ("/instances", "/decisions", "/operations", f"/operations?instance={two.instance['uuid']}"):
        assert two.other.get(path).json()["items"] == [], path
        assert len(two.owner.get(path).json()["items"]) == 1, path
    assert two.other.get(f"/decisions?instance={two.instance['uuid']}").json()["items"] == []
    assert [item["name"] for item in two.other.get("/auth/namespaces").json()["items"]] == [two.other_name]


def test_delete_by_other_tenant_leaves_instance_intact(two: Two) -> None:
    two.other.delete(f"/instances/{two.instance['uuid']}")

    found = two.owner.get(f"/instances/{two.instance['uuid']}").json()

    assert (found["state"], found["namespace"]) == ("creating", two.owner_name)
    assert two.owner.get(f"/decisions/{two.instance['decision_id']}").status_code == 200
    assert two.owner.get(f"/instances/{two.instance['uuid']}/events").json()["items"]


def test_admin_may_name_another_namespace_that_exists(two: Two, admin: As) -> None:
    made = admin.post("/instances", {**SHAPE, "namespace": two.owner_name})

    assert made.status_code == 201, made.text
    assert two.owner.get(f"/instances/{made.json()['uuid']}").json()["namespace"] == two.owner_name
    assert_problem(admin.post("/instances", {**SHAPE, "namespace": "nobody"}), 404, "not_found")


ADMIN_VERBS = (
    ("GET", "/nodes"),
    ("POST", "/nodes"),
    ("GET", "/nodes/access"),
    ("GET", "/nodes/absent"),
    ("GET", "/nodes/not%20a%20name"),
    ("PUT", "/nodes/access"),
    ("DELETE", "/nodes/access"),
    ("DELETE", "/nodes/absent"),
    ("GET", "/nodes/access/events"),
    ("GET", "/nodes/access/load"),
    ("GET", "/nodes/access/load-history"),
    ("GET", "/admin/load"),
    ("GET", "/placements/recovery"),
    ("GET", "/status"),
    ("GET", "/placements/survival"),
    ("PUT", "/nodes/access/metrics"),
    ("POST", "/nodes/access/cordon"),
    ("POST", "/nodes/access/uncordon"),
    ("POST", "/nodes/access/devices/release"),
    ("POST", "/nodes/access/drain"),
    ("POST", "/nodes/access/undrain"),
    ("POST", "/nodes/access/evacuate"),
    ("POST", "/rebalance"),
    ("GET", "/maintenance"),
    ("POST", "/maintenance"),
    ("POST", "/maintenance/cancel"),
    ("POST", "/maintenance/nodes/access/done"),
    ("POST", "/maintenance/nodes/access/skip"),
    ("POST", "/maintenance/nodes/access/proceed"),
    ("POST", "/maintenance/resume"),
    ("GET", "/tasks"),
    ("GET", "/tasks/00000000-0000-4000-8000-000000000000"),
    ("POST", "/tasks/00000000-0000-4000-8000-000000000000/cancel"),
    ("POST", "/nodes/access/token"),
    ("PUT", "/nodes/access/gpus"),
    ("POST", "/auth/namespaces"),
    ("DELETE", "/auth/namespaces/system"),
    ("DELETE", "/auth/namespaces/nobody"),
    ("GET", "/auth/namespaces/nobody/claims"),
    ("POST", "/operations/00000000-0000-4000-8000-000000000000/retry"),
    ("POST", "/operations/00000000-0000-4000-8000-000000000000/cancel"),
    ("POST", "/operations/00000000-0000-4000-8000-000000000000/finish"),
    ("GET", "/admin/resources"),
    ("GET", "/admin/overview"),
    ("GET", "/admin/cluster-capacity"),
    ("GET", "/admin/snapshot"),
    ("POST", "/admin/backtests"),
    ("GET", "/admin/backtests"),
    ("GET", "/admin/backtests/00000000-0000-4000-8000-000000000000"),
    ("POST", "/admin/backtests/00000000-0000-4000-8000-000000000000/cancel"),
    ("GET", "/storage/leftovers"),
    ("GET", "/storage/leftovers/0123456789abcdef"),
    ("DELETE", "/storage/leftovers/0123456789abcdef"),
    ("POST", "/notifications/mute"),
    ("POST", "/notifications/tests"),
    ("GET", "/notifications/tests/absent"),
    ("GET", "/blocks"),
    ("POST", "/blocks/absent/lift"),
    ("GET", "/admin/spawns"),
    ("DELETE", "/admin/spawns/failed"),
    ("GET", "/decisions/00000000-0000-4000-8000-000000000000/inputs"),
    ("POST", "/admin/ledger/verify"),
    ("GET", "/admin/config"),
    ("GET", "/admin/config-groups"),
    ("GET", "/admin/events"),
    ("GET", "/admin/config/CPU_OVERCOMMIT_RATIO"),
    ("GET", "/admin/config/NO_SUCH_KEY"),
    ("PUT", "/admin/config/CPU_OVERCOMMIT_RATIO"),
    ("DELETE", "/admin/config/CPU_OVERCOMMIT_RATIO"),
)


def test_permissions_omit_exactly_the_forbidden_routes(two: Two, admin: As) -> None:
    everything, own = (caller.get("/auth/permissions").json() for caller in (admin, two.owner))

    assert (everything["admin"], own["admin"]) == (True, False)
    for route in sorted(set(everything["routes"]) - {"POST /auth/logout"}):  # which would end the token
        method, path = re.sub(r"\{\w+\}", "absent", route).split()
        assert (two.owner.call(method, path).status_code != 403) == (route in own["routes"]), route


def test_admin_verbs_are_forbidden_before_anything_is_looked_up(two: Two) -> None:
    answers = [two.owner.call(method, path, {"bogus": 1}) for method, path in ADMIN_VERBS]

    problems = [assert_problem(answer, 403, "forbidden") for answer in answers]
    assert len({str(problem) for problem in problems}) == len({problem["permission"] for problem in problems})


@pytest.mark.parametrize(
    ("method", "path"),
    [
        ("GET", "/nodes/absent"),
        ("PUT", "/nodes/absent"),
        ("DELETE", "/nodes/absent"),
        ("GET", "/nodes/absent/events"),
        ("GET", "/nodes/absent/load"),
        ("PUT", "/nodes/absent/metrics"),
        ("POST", "/nodes/absent/cordon"),
        ("POST", "/nodes/absent/uncordon"),
    ],
)
def test_unknown_node_gets_same_error_on_every_path(admin: As, method: str, path: str) -> None:
    body = {"/nodes/absent": {"region": "north"}, "/nodes/absent/metrics": {"metrics": {}}}.get(path)

    answer = admin.call(method, path, body if method == "PUT" else None)

    assert assert_problem(answer, 404, "not_found")["detail"].partition("; did you mean")[0] == "no such node"


TOKEN_VERBS = (
    ("GET", "/instances"),
    ("POST", "/instances"),
    ("GET", "/instances/not-a-uuid"),
    ("POST", "/placements/explain"),
    ("GET", "/decisions"),
    ("GET", "/operations"),
    ("GET", "/auth/namespaces"),
    *ADMIN_VERBS,
)


def forged(**claims: Any) -> str:
    good = {"ns": "system", "key": "admin-file.control", "made": 1, "exp": int(time.time()) + 60}
    return jwt.encode({**good, **claims}, SECRET, algorithm="HS256")


def bad_tokens() -> dict[str, str]:
    none = jwt.encode({"ns": "system", "key": "k", "made": 1, "exp": 2**40}, "", algorithm="none")
    other = jwt.encode({"ns": "system", "key": "k", "made": 1, "exp": 2**40}, "x" * 40, algorithm="HS256")
    return {
        "no scheme": "",
        "empty": "Bearer",
        "another scheme": "Basic c3lzdGVtOng=",
        "nonsense": "Bearer nonsense",
        "three parts": "Bearer a.b.c",
        "unsigned": f"Bearer {none}",
        "signed by another": f"Bearer {other}",
        "a key that is not there": f"Bearer {forged(key='gone')}",
        "a key made at another time": f"Bearer {forged()}",
        "a namespace that is not there": f"Bearer {forged(ns='nobody')}",
        "endless": "Bearer " + "x" * 20_000,
    }


def test_every_route_returns_same_401_without_valid_token(served: Served) -> None:
    with served.client() as client:
        documents = set()
        for header in bad_tokens().values():
            answer = client.get("/instances", headers={"Authorization": header})
            documents.add(str(assert_problem(answer, 401, "unauthenticated")))
            assert answer.headers["www-authenticate"] == "Bearer"
        for method, path in TOKEN_VERBS:
            answer = client.request(method, path, json={"bogus": 1})
            documents.add(str(assert_problem(answer, 401, "unauthenticated")))
    assert len(documents) == 1


def test_expired_token_is_401(served: Served, admin: As) -> None:
    claims = jwt.decode(admin.token, SECRET, algorithms=["HS256"], audience=RELEASE)
    fresh = As.with_token(admin.client, jwt.encode(claims, SECRET, algorithm="HS256"))
    expired = As.with_token(
        admin.client, jwt.encode({**claims, "exp": int(time.time()) - 1}, SECRET, algorithm="HS256")
    )

    assert fresh.get("/nodes").status_code == 200
    assert_problem(expired.get("/nodes"), 401, "unauthenticated")


def test_wrong_key_and_unknown_namespace_get_same_response(served: Served, two: Two) -> None:
    wrong = [
        {"namespace": two.owner_name, "key": "first.wrong"},
        {"namespace": two.owner_name, "key": "absent.wrong"},
        {"namespace": two.owner_name, "key": served.admin_key},
        {"namespace": "nobody", "key": "first.wrong"},
        {"namespace": "system", "key": "wrong"},
        {"namespace": "system", "key": "admin-file.control." + served.admin_key},
        {"namespace": "a b", "key": "wrong"},
        {"namespace": "system", "key": "%"},
    ]
    with served.client() as client:
        documents = {str(assert_problem(client.post("/auth", json=body), 401, "unauthenticated")) for body in wrong}
    assert len(documents) == 1


def test_key_cannot_log_in_to_other_namespace(served: Served, two: Two, admin: As) -> None:
    key = admin.post(f"/auth/namespaces/{two.owner_name}/keys", {"name": "second"}).json()["key"]

    with served.client() as client:
        good = client.post("/auth", json={"namespace": two.owner_name, "key": key})
        assert good.status_code == 200
        assert good.headers["cache-control"] == "no-store"
        assert 0 < good.json()["expires_in"] <= 3600
        assert_problem(client.post("/auth", json={"namespace": two.other_name, "key": key}), 401, "unauthenticated")
        assert_problem(client.post("/auth", json={"namespace": "system", "key": key}), 401, "unauthenticated")


def stops(served: Served, caller: As) -> bool:
    """Check that all workers refuse the token. Each connection may reach a different worker."""
    with calling_from(served, somewhere()) as client:
        return client.get("/instances", headers=caller.headers).status_code == 401


def stays_out(served: Served, caller: As) -> None:
    wait_until(lambda: all(stops(served, caller) for _ in range(6)), seconds=60, what="the token stops working")


def test_tokens_stop_working_with_their_key(served: Served, admin: As, new_name: Names) -> None:
    name = new_name("ns")
    with served.namespace(name) as owner:
        assert owner.get("/instances").status_code == 200

        assert owner.delete(f"/auth/namespaces/{name}/keys/first").status_code == 204

        stays_out(served, owner)
        # A new key of the same name is another key.
        assert admin.post(f"/auth/namespaces/{name}/keys", {"name": "first"}).status_code == 201
        stays_out(served, owner)


@pytest.mark.timeout(600)
def test_key_expires(served: Served, admin: As, new_name: Names) -> None:
    name = new_name("ns")
    assert admin.post("/auth/namespaces", {"name": name}).status_code == 201
    with served.client() as client:
        body, caller, ends = used_in_time(served, admin, client, name)

        stays_out(served, caller)
        # Each of the processes may be a moment behind the database's clock.
        wait_until(lambda: client.post("/auth", json=body).status_code != 200, seconds=60, what="the key ends")
        assert served.now() >= ends - WHOLE_SECONDS
        assert_problem(client.post("/auth", json=body), 401, "unauthenticated")


def used_in_time(served: Served, admin: As, client: httpx.Client, name: str) -> tuple[dict[str, str], As, datetime]:
    """Return an accepted key, its token and its expiry. Neither may be refused before it expires."""
    for seconds in KEY_LIVES:
        key = {"name": f"lives-{seconds}", "expires_in_seconds": seconds}
        made = admin.post(f"/auth/namespaces/{name}/keys", key).json()
        ends, began = (datetime.fromisoformat(made[at]) for at in ("expires_at", "created_at"))
        assert ends - began == timedelta(seconds=seconds)
        body = {"namespace": name, "key": made["key"]}
        logged_in = client.post("/auth", json=body)
        if logged_in.status_code == 200:
            assert logged_in.json()["expires_in"] <= seconds
            caller = As.with_token(client, logged_in.json()["token"])
            if caller.get("/instances").status_code == 200:
                return body, caller, ends
        assert served.now() >= ends - WHOLE_SECONDS
    raise AssertionError(f"no key of {KEY_LIVES} seconds was used before its end")


def test_namespace_delete_removes_keys_and_reserves_name(served: Served, admin: As, new_name: Names) -> None:
    name = new_name("ns")
    with served.namespace(name) as owner:
        assert admin.delete(f"/auth/namespaces/{name}").status_code == 204

        stays_out(served, owner)
    assert_problem(admin.get(f"/auth/namespaces/{name}"), 404, "not_found")
    assert_problem(admin.delete(f"/auth/namespaces/{name}"), 404, "not_found")
    document = assert_problem(admin.post("/auth/namespaces", {"name": name}), 409, "conflict")
    assert document["state"] == "deleted"


def test_admin_and_nonempty_namespaces_cannot_be_deleted(two: Two, admin: As) -> None:
    document = assert_problem(admin.delete(f"/auth/namespaces/{two.owner_name}"), 409, "conflict")
    assert document["instances"] == 1
    assert_problem(admin.delete("/auth/namespaces/system"), 409, "conflict")


def test_responses_and_logs_contain_no_secret(served: Served, admin: As, new_name: Names) -> None:
    name = new_name("ns")
    admin.post("/auth/namespaces", {"name": name})
    key = admin.post(f"/auth/namespaces/{name}/keys", {"name": "k"}).json()["key"]

    shown = [
        admin.get(path).text
        for path in (f"/auth/namespaces/{name}/keys", f"/auth/namespaces/{name}/events", "/admin/config", "/metrics")
    ]

    log = served.log.read_text()
    for secret in (key, key.partition(".")[2], served.admin_key, SECRET, admin.token):
        assert all(secret not in text for text in shown)
        assert secret not in log


def test_admin_key_file_is_private(served: Served) -> None:
    assert served.key_file.stat().st_mode & 0o777 == 0o600
    assert [path.name for path in served.folder.iterdir() if path.name.startswith(".admin")] == []

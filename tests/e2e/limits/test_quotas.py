"""Quotas over HTTP and on the command line."""

import pytest

from tests.support.api.served import As, Fleet, Names, Served, assert_problem

SIZE = ("--cpus", "2", "--memory", "64", "--external")


@pytest.fixture
def shop(served: Served, admin: As, new_name: Names) -> str:
    name = new_name("shop")
    served.node(name)
    admin.post("/auth/namespaces", {"name": name})
    return name


def words(text: str) -> list[list[str]]:
    return [line.split() for line in text.splitlines()]


def test_set_show_list_and_unset(fleet: Fleet, admin: As, shop: str) -> None:
    assert f"{shop} has no quota" in fleet("quota", "show", shop).err
    assert fleet("quota", "set", shop, "--cpus", "3", "--memory", "128G", "--resource", "gpus=2").code == 0
    assert "quota allows 1: limited by vCPUs" in fleet("capacity", "--shape", "2x64x0", "--namespace", shop).out
    assert fleet("instance", "create", "a", *SIZE, "--namespace", shop).code == 0
    assert "quota from 3 to 4 vCPUs" in fleet("instance", "create", "b", *SIZE, "--namespace", shop).err
    for noun in ("quota", "namespace"):
        assert ["cpus", "3", "2", "1"] in words(fleet(noun, "show", shop).out)
    assert f'quota_used{{dimension="cpus",namespace="{shop}"}} 2.0' in admin.get("/metrics").text

    lowered = fleet("quota", "set", shop, "--cpus", "-2", "--memory", "unlimited", "--json")

    assert "uses 2 vCPUs, above its quota of 1" in lowered.err
    assert (lowered.json["limit_memory_mb"], lowered.json["limit_resources"]) == (None, {"gpus": 2})
    assert [shop, "2/1", "64", "0", "1", "gpus", "0/2", "cpus", "+1"] in words(fleet("quota", "list").out)
    assert fleet("quota", "unset", shop).code == 0
    assert fleet("instance", "create", "b", *SIZE, "--namespace", shop).code == 0
    events = fleet("namespace", "events", shop, "--json").out
    assert (events.count("namespace quota set"), events.count("namespace quota removed")) == (2, 1)


def test_invalid_input_changes_nothing(fleet: Fleet, shop: str) -> None:
    before = fleet("quota", "set", shop, "--resource", "gpus=1", "--json").json
    problems = {
        (): "nothing to set",
        ("--cpus", "many"): "not a whole number",
        ("--cpus", "+1"): "no limit on cpus",
        ("--instances", "9" * 20): "--instances",
        ("--resource", "gpu=1"): "did you mean gpus?",
        ("--resource", "pool/bulk=1G"): "all pools together",
        ("--resource", "cpus=1"): "built-in",
        ("--resource", "gpus=unlimited"): "at least one limit",
    }

    for options, problem in problems.items():
        assert problem in fleet("quota", "set", shop, *options).err

    assert fleet("quota", "show", shop, "--json").json == before
    assert "no such namespace" in fleet("quota", "set", "absent", "--cpus", "1").err


def test_tenant_reads_only_its_own_quota(admin: As, shop: str) -> None:
    admin.post("/auth/namespaces", {"name": f"{shop}-2"})
    own = f"/auth/namespaces/{shop}/quota"
    other = f"/auth/namespaces/{shop}-2/quota"
    for path in (own, other):
        admin.put(path, {"limit_instances": 0})
    key = admin.post(f"/auth/namespaces/{shop}/keys", {"name": "own"}).json()["key"]
    tenant = As.with_token(admin.client, admin.post("/auth", {"namespace": shop, "key": key}).json()["token"])

    assert tenant.get("/quotas").json()["items"] == [tenant.get(own).json()]
    assert_problem(tenant.get(other), 404, "not_found")
    assert_problem(tenant.put(own, {"limit_instances": 9}), 403, "forbidden")
    assert_problem(tenant.delete(own), 403, "forbidden")
    refusal = assert_problem(tenant.post("/instances", {"cpus": 1, "memory_mb": 64}), 403, "quota_exceeded")
    assert "instances (limit 0, used 0, requested 1)" in refusal["detail"]

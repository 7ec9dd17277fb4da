"""Custom resources and quotas over HTTP and on the command line."""

from pathlib import Path

import pytest

from tests.e2e.limits.claim_requests import give_back
from tests.support.api.served import METRICS, As, Fleet, Names, Served

SIZE = ("--cpus", "1", "--memory", "64", "--external")


@pytest.fixture
def name(served: Served, fleet: Fleet, new_name: Names) -> str:
    """The name of a new node, and of a resource of which it has 3."""
    name = new_name("lic")
    served.node(name)
    assert fleet("node", "update", name, "--resource", f"{name}=3").code == 0
    return name


def test_declare_ask_resize_and_remove(fleet: Fleet, name: str) -> None:
    Path("db.yaml").write_text(f"name: {name}\nresources: {{cpus: 1, memory: 64M}}\ncustom_resources: {{{name}: 1}}\n")
    assert fleet("instance", "create", "-f", "db.yaml", "--external").code == 0
    assert f"It holds 2 {name}." in fleet("instance", "resize", name, "--resource", f"{name}=2").out
    refused = fleet("instance", "create", "second", *SIZE, "--resource", f"{name}=2")

    assert fleet("instance", "show", name, "--json").json["custom_resources"] == {name: 2}
    assert (refused.code, f"Ask for 1 {name} instead of 2" in refused.err) == (1, True), refused
    assert f"limited by {name}" in fleet("capacity", "--shape", "1x64x0", "--resource", f"{name}=1").out
    assert [name, name, "1", "2", "3"] in [line.split() for line in fleet("resources").out.splitlines()]
    assert [name, "3", "2", "no"] in [line.split() for line in fleet("node", "show", name).out.splitlines()]
    explained = fleet("explain", "--instance", name, "--reason", "resize", "--resource", f"{name}=4", "--json")
    assert explained.json["stage"] == "resources"

    node = fleet("node", "update", name, "--resource", f"{name}=", "--json").json
    assert (node["custom_resources"], node["custom_resources_used"]) == ({}, {name: 2})
    assert fleet("instance", "delete", name).code == 0
    assert fleet("node", "show", name, "--json").json["custom_resources_used"] == {}


def test_sign_makes_the_amount_of_a_resize_relative(fleet: Fleet, name: str) -> None:
    assert fleet("instance", "create", name, *SIZE, "--node", name).code == 0

    for change, held in (("+1", {name: 1}), ("+2", {name: 3}), ("-1", {name: 2})):
        assert fleet("instance", "resize", name, "--resource", f"{name}={change}").code == 0
        assert fleet("instance", "show", name, "--json").json["custom_resources"] == held

    explain = ("explain", "--instance", name, "--reason", "resize", "--json", "--resource")
    assert [fleet(*explain, f"{name}=+{more}").json["outcome"] == "refused" for more in (1, 2)] == [False, True]
    assert f"{name} is 2, so it cannot shrink by 3" in fleet("instance", "resize", name, "--resource", f"{name}=-3").err
    assert fleet("instance", "delete", name).code == 0


@pytest.mark.parametrize("amount", ["-1", "+1"])
def test_sign_is_refused_where_amounts_are_not_relative(fleet: Fleet, name: str, amount: str) -> None:
    claim = ("claim", "create", name, "--cpus", "1", "--memory", "1G", "--disk", "0", "--expires-in", "1d")
    for command in (("instance", "create", name, *SIZE), ("node", "update", name), claim):
        result = fleet(*command, "--resource", f"{name}={amount}")
        assert (result.code, "must be a whole number, 0 or more" in result.err) == (2, True), result


def test_removal_from_a_node_can_be_repeated_and_points_out_an_absent_name(fleet: Fleet, name: str) -> None:
    misspelled = fleet("node", "update", name, "--resource", f"{name}x=")
    first = fleet("node", "update", name, "--resource", f"{name}=")
    second = fleet("node", "update", name, "--resource", f"{name}=")

    assert [misspelled.code, first.code, second.code] == [0, 0, 0]
    assert f"it had no resource {name}x to remove; its resources were: {name}" in misspelled.out
    assert "to remove" not in first.out
    assert "its resources were: none" in second.out


def test_name_in_the_file_is_a_conflict(admin: As, name: str) -> None:
    def publish(counts):
        return admin.put(f"/nodes/{name}/metrics", {"metrics": {**METRICS, "custom_resources": counts}})

    assert publish({name: 5}).json()["custom_resources_in_file"] == [name]
    assert admin.put(f"/nodes/{name}", {"custom_resources": {name: 9}}).status_code == 409
    assert [publish(counts).status_code for counts in ({"gpus": 1}, {name: -1}, [name])] == [400] * 3
    assert admin.get(f"/nodes/{name}").json()["custom_resources"] == {name: 5}


@pytest.mark.parametrize(
    ("amounts", "message"),
    [
        ({"licence": -1}, "must be from 0 to"),
        ({"licence": 1.5}, "must be a whole number, not 1.5"),
        ({"licence": True}, "must be a whole number, not true"),
        ({"licence": 10**30}, "must be from 0 to"),
        ({"Licence": 1}, "lower-case"),
        ({"gpus": 1}, "ask for it with --gpus"),
        ({"memory_mb": 1}, "built-in"),
        ({f"r{number}": 1 for number in range(17)}, "at most 16"),
        (["licence"], "must be an object"),
    ],
)
def test_invalid_request(admin: As, amounts, message: str) -> None:
    answer = admin.post("/instances", {"cpus": 1, "memory_mb": 64, "custom_resources": amounts})

    assert (answer.status_code, message in answer.json()["detail"]) == (400, True), answer.text


def test_invalid_declarations_change_nothing(admin: As, name: str) -> None:
    for counts in ({"gpus": 1}, {"a": -1}, {"a": 0.5}, {f"r{number}": 1 for number in range(64)}):
        assert admin.put(f"/nodes/{name}", {"region": "x", "custom_resources": counts}).status_code == 400

    node = admin.get(f"/nodes/{name}").json()
    assert (node["region"], node["custom_resources"]) == ("", {name: 3})


def test_misspelled_name_is_400_with_a_suggestion(owner: As, name: str) -> None:
    for answer in (
        owner.post("/instances", {"cpus": 1, "memory_mb": 64, "custom_resources": {f"{name}x": 1}}),
        owner.post("/instances", {"cpus": 1, "memory_mb": 64, "custom_resources": {f"{name}x": 0}}),
        owner.get(f"/placements/capacity?cpus=1&memory_mb=64&resource={name}x=1"),
    ):
        assert (answer.status_code, f"did you mean {name}?" in answer.json()["detail"]) == (400, True), answer.text


def test_quotas(fleet: Fleet, admin: As, name: str) -> None:
    assert fleet("namespace", "create", name).code == 0
    sizes = ("--cpus", "1", "--memory", "1024", "--disk", "0", "--expires-in", "1d")
    typo = fleet("claim", "create", name, *sizes, "--resource", "gpu=4")
    assert (typo.code, "did you mean gpus?" in typo.err) == (1, True), typo

    assert fleet("claim", "create", name, *sizes, "--resource", "gpus=4", "--resource", f"{name}=2").code == 0
    assert fleet("instance", "create", "db", *SIZE, "--namespace", name, "--resource", f"{name}=2").code == 0

    assert fleet("claim", "update", name, "--disk", "1", "--json").json["used_resources"] == {"gpus": 0, name: 2}
    assert (
        f"The smallest it may be now: --resource {name}=2."
        in fleet("claim", "update", name, "--resource", f"{name}=1").err
    )
    assert "did you mean gpus?" in fleet("claim", "update", name, "--resource", "gpu=").err
    for change, limit in (("+2", 6), ("-1", 5)):
        changed = fleet("claim", "update", name, "--resource", f"gpus={change}", "--json")
        assert changed.json["limit_resources"] == {"gpus": limit, name: 2}
    assert "has no limit on seat" in fleet("claim", "update", name, "--resource", "seat=+1").err
    assert fleet("claim", "update", name, "--resource", "gpus=", "--json").json["limit_resources"] == {name: 2}
    for command in (("claim", "show", name), ("namespace", "show", name)):
        assert [name, "2", "2", "0"] in [line.split()[:4] for line in fleet(*command).out.splitlines()]
    give_back(admin, name)

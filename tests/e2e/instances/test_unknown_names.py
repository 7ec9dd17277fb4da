"""Unknown images, networks and resources: refused where guests would need them, before an instance exists."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.api.served import As, Fleet, Names, Served, assert_problem

WORKER = {"version": "libvirt 9.0", "networks": ["lan", "nat"], "machines": [], "cpu_models": []}


@pytest.fixture
def real(served: Served, new_name: Names) -> dict[str, Any]:
    """A request that only a node with a reported worker can serve."""
    name = new_name("real")
    served.node(name, worker=WORKER)
    return {"name": name, "cpus": 1, "memory_mb": 64, "disk_gb": 1, "placement": {"node": name}}


def test_unknown_image_is_refused_where_only_real_nodes_are_left(
    served: Served, admin: As, real: dict[str, Any], new_name: Names
) -> None:
    wrong = {**real, "image": "no-such-image"}

    problem = assert_problem(admin.post("/instances", wrong), 404, "unknown_image")

    assert "'no-such-image'" in problem["detail"]
    assert admin.post("/placements/explain", wrong).json()["code"] == "unknown_image"
    assert admin.get(f"/instances?name={real['name']}").json()["items"] == []
    simulated = new_name("sim")
    served.node(simulated)
    assert admin.post("/instances", {**wrong, "placement": {"node": simulated}}).status_code == 201


def test_unknown_network_is_refused_with_known_ones(admin: As, real: dict[str, Any]) -> None:
    wrong = {**real, "networks": ["lan", "dmz"]}

    problem = assert_problem(admin.post("/instances", wrong), 400, "invalid_request", "networks")

    assert "called dmz; there is: lan, nat" in problem["detail"]
    assert admin.post("/placements/explain", wrong).json()["code"] == "invalid_request"
    assert admin.get(f"/instances?name={real['name']}").json()["items"] == []
    assert admin.post("/instances", {**real, "networks": ["nat"]}).status_code == 201


@pytest.mark.parametrize("unknown", [("--network", "dmz"), ("--resource", "absent=1")])
def test_unknown_resource_and_network_fail_a_create_and_are_the_result_of_a_dry_run(
    fleet: Fleet, real: dict[str, Any], unknown: tuple[str, str]
) -> None:
    request = (real["name"], "--cpus", "1", "--memory", "1G", *unknown)

    for dry_run in (("instance", "create", "--dry-run"), ("explain",)):
        result = fleet(*dry_run, *request, "--json")
        assert (result.code, result.json["outcome"], result.json["code"]) == (0, "refused", "invalid_request")
    assert fleet("instance", "create", *request).code == 1

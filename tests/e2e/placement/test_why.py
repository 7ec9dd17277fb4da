"""`fleet instance events --why` end to end. The unit tests cover each verdict."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.api.served import As, Fleet, Served, served_on

HEAD = re.compile(r"Decision \S+ chose \S+ out of 4 nodes at \S+Z\.")
LIKES_WEB = '{"prefer_with_tag": ["role=web"]}'
SMALL = ("--cpus", "1", "--memory", "64", "--disk", "1")


@pytest.fixture(scope="module")
def served(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Served]:
    """Two racks; `a2` and `b2` have more memory.

    It has one API process, because a second one could see a new node up to three seconds late.
    """
    with served_on(request, tmp_path_factory.mktemp("why"), workers=1) as running:
        yield racked(running)


def racked(served: Served) -> Served:
    for name, rack, memory in (("a1", "a", 65536), ("a2", "a", 2**20), ("b1", "b", 65536), ("b2", "b", 2**20)):
        served.node(name, labels={"rack": rack}, memory_max=memory, memory_available=memory)
    with served.admin() as admin:
        # An explain request forces a full read, so the process now knows all four nodes.
        explained = admin.post("/placements/explain", {"cpus": 1, "memory_mb": 64}).json()
    assert sorted(explained["ranked"]) == ["a1", "a2", "b1", "b2"]
    return served


@pytest.fixture(scope="module")
def web(admin: As) -> dict[str, Any]:
    """An affinity target on `a1`."""
    body = {"cpus": 1, "memory_mb": 64, "disk_gb": 1, "tags": {"role": "web"}, "placement": {"node": "a1"}}
    answer = admin.post("/instances", body)
    assert answer.status_code == 201, answer.text
    made: dict[str, Any] = answer.json()
    return made


def created(fleet: Fleet, *flags: str) -> str:
    ended = fleet("instance", "create", *SMALL, *flags, "--json")
    assert ended.code == 0, ended.err
    uuid: str = ended.json["uuid"]
    return uuid


def why(fleet: Fleet, uuid: str, *flags: str) -> list[str]:
    """Return the text output without its first sentence, which names the decision."""
    ended = fleet("instance", "events", uuid, "--why", *flags)
    assert ended.code == 0, ended.err
    head, *rest = ended.out.splitlines()
    assert HEAD.fullmatch(head)
    return rest


def test_expected_node_was_scored(fleet: Fleet, web: dict[str, Any]) -> None:
    uuid = created(fleet, "--affinity", LIKES_WEB)

    assert why(fleet, uuid, "--expected", "b1") == [
        "Affinity was honoured: 1 of 4 nodes had the highest score (a1).",
        "Scores: 1 (1 node), 0 (3 nodes).",
        f"a1 scored 1: {web['uuid']} +1 (role=web).",
        "b1 scored 0: no instance there has a matching tag.",
    ]


def test_json_output_is_structured(fleet: Fleet, web: dict[str, Any]) -> None:
    uuid = created(fleet, "--affinity", LIKES_WEB)
    found = json.loads(fleet("instance", "events", uuid, "--why", "--expected", "b1", "--json").out)

    assert (found["instance"], found["verdict"], found["placed_on"]) == (uuid, "scored", "a1")
    assert found["facts"]["tiers"] == {"1": 1, "0": 3}
    assert found["facts"]["chosen"]["considered"][0]["instance_uuid"] == web["uuid"]
    assert found["facts"]["expected"]["score"] == 0
    assert found["later"] is None


@pytest.mark.system
def test_missing_and_foreign_instances_get_same_response(
    served: Served, fleet: Fleet, new_name: Callable[[str], str]
) -> None:
    uuid = created(fleet)
    with served.namespace(new_name("other")) as other:
        foreign = other.get(f"/instances/{uuid}/why")
        missing = other.get("/instances/00000000-0000-4000-8000-000000000000/why")
        bad = other.get(f"/instances/{uuid}/why?expected={'x' * 300}")

    assert (foreign.status_code, foreign.json()) == (missing.status_code, missing.json())
    assert foreign.status_code == 404
    assert bad.status_code == 400


def test_expected_node_without_why_is_usage_error(fleet: Fleet, tmp_path: Path) -> None:
    assert tmp_path.exists()
    ended = fleet("instance", "events", "00000000-0000-4000-8000-000000000000", "--expected", "a1")

    assert ended.code == 2
    assert "--expected requires --why" in ended.err

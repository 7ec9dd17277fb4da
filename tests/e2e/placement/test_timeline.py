"""Placement timelines: the stages of placements and refusals, and finding instances that use weights."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.api.served import As, Ended, Names, Served, clean_environment
from tests.support.programs import outside_tools

pytestmark = pytest.mark.system

OWN = {"only-for": "timeline"}
STARTED = "started scheduling"
PLACED = "instance placed"
DAY = re.compile(r"\d{4}-\d\d-\d\d \(UTC\)")
FIND_WEIGHTS = r"""#!/bin/bash
BINARY='require_with_tag require_without_tag prefer_with_tag prefer_without_tag'
for uuid in $(sf-client --simple instance list | tail -n +2 | cut -d, -f1); do
    sf-client --simple instance show "$uuid" 2>/dev/null \
        | grep '^metadata,affinity,' | head -1 | cut -d, -f3- \
        | BINARY="$BINARY" UUID="$uuid" python3 -c '
import ast, os, sys
raw = sys.stdin.read().strip()
if not raw:
    sys.exit()
try:
    spec = ast.literal_eval(raw)
except (ValueError, SyntaxError):
    sys.exit()
binary = set(os.environ["BINARY"].split())
if isinstance(spec, dict) and spec and not (set(spec) & binary):
    print("%s %s" % (os.environ["UUID"], spec))
'
done
"""
"""The operators' existing procedure, verbatim."""


@pytest.fixture(scope="module", autouse=True)
def room(served: Served) -> None:
    """Two nodes that only these tests request, because events list every ranked node."""
    for name in ("timeline-a", "timeline-b"):
        served.node(name, labels=OWN, memory_max=2**20, memory_available=2**20, cpu_schedulable=200, cpu_threads=202)


@pytest.fixture(scope="module")
def tenant(served: Served) -> Iterator[As]:
    with served.namespace("timeline") as caller:
        # An explain request forces a full read, so this connection's process now knows both nodes.
        explained = caller.post("/placements/explain", {"cpus": 1, "memory_mb": 64, "placement": {"labels": OWN}})
        assert len(explained.json()["ranked"]) == 2
        yield caller


def created(caller: As, **body: Any) -> dict[str, Any]:
    shape = {"cpus": 1, "memory_mb": 64, "disk_gb": 1, "placement": {"labels": OWN}}
    answer = caller.post("/instances", {**shape, **body})
    assert answer.status_code == 201, answer.text
    made: dict[str, Any] = answer.json()
    return made


def pages(caller: As, path: str, limit: int, *, newest_first: bool) -> list[dict[str, Any]]:
    found: list[dict[str, Any]] = []
    cursor = ""
    while True:
        answer = caller.get(
            f"{path}{'&' if '?' in path else '?'}limit={limit}&newest_first={str(newest_first).lower()}{cursor}"
        )
        assert answer.status_code == 200, answer.text
        page = answer.json()
        assert len(page["items"]) <= limit
        found += page["items"]
        if page["next_cursor"] is None:
            return found
        cursor = f"&cursor={page['next_cursor']}"


@pytest.mark.parametrize("limit", [1, 5, 1000])
def test_pages_of_events_hold_each_stage_once_in_both_orders(tenant: As, limit: int) -> None:
    path = f"/instances/{created(tenant)['uuid']}/events"

    oldest_first = pages(tenant, path, limit, newest_first=False)
    newest_first = pages(tenant, path, limit, newest_first=True)

    assert oldest_first == newest_first[::-1]
    assert [item["message"] for item in (oldest_first[0], oldest_first[-1])] == [STARTED, PLACED]
    assert len({(item["id"], item["part"]) for item in oldest_first}) == len(oldest_first) > 15


def test_limit_counts_shown_events_newest_first(tenant: As) -> None:
    answer = tenant.get(f"/instances/{created(tenant)['uuid']}/events?limit=3").json()

    assert [item["message"] for item in answer["items"]] == [
        PLACED,
        "schedule final candidates",
        "schedule have lowest cpu load",
    ]
    assert answer["next_cursor"] is not None


@pytest.mark.parametrize("cursor", ["x", "1.", ".1", "1.2.3", "-1.0", "9" * 30, "1.99999999"])
def test_invalid_cursor_is_refused(tenant: As, cursor: str) -> None:
    answer = tenant.get(f"/instances/{created(tenant)['uuid']}/events?cursor={cursor}")

    assert (answer.status_code, answer.json()["code"]) == (400, "invalid_request")


def test_only_owner_reads_refusal_stages_from_decision(served: Served, tenant: As) -> None:
    refused = tenant.post("/instances", {"cpus": 900_000, "memory_mb": 64}).json()
    path = f"/decisions/{refused['decision_id']}/events"

    timeline_entries = tenant.get(path).json()
    listed = tenant.get("/decisions?outcome=refused").json()["items"]

    assert [item["message"] for item in timeline_entries["items"]][-1] == "schedule failed, insufficient resources"
    assert timeline_entries["items"][-1]["payload"]["message"] == refused["detail"]
    assert refused["decision_id"] in {item["id"] for item in listed}
    with served.namespace("timeline-others") as other:
        assert other.get(path).status_code == 404


def timeline_entries(ended: Ended) -> list[str]:
    """Return a timeline's lines without date headings, since midnight adds a second one."""
    lines = ended.out.splitlines()
    assert DAY.fullmatch(lines[0]), ended
    return [line for line in lines if not DAY.fullmatch(line)]


def test_events_print_as_text_oldest_first(fleet: Callable[..., Ended], tenant: As) -> None:
    made = created(tenant)

    brief = fleet("instance", "events", made["uuid"]).out.splitlines()
    lines = timeline_entries(fleet("instance", "events", made["uuid"], "--verbose"))
    table = fleet("instance", "events", made["uuid"], "--simple").out.splitlines()

    assert re.fullmatch(rf"\d\d:\d\d:\d\d\.\d{{6}} {STARTED}", lines[0])
    assert f"{PLACED}: node {made['node']};" in lines[-1]
    assert sum("schedule at stage sufficient_idle_cpu: candidates: " in line for line in lines) == 1
    assert PLACED in brief[1]
    assert "--verbose" in brief[-1]
    assert table[0] == "at,level,message,payload"


def test_decision_is_shown_with_its_events(fleet: Callable[..., Ended]) -> None:
    refused = fleet("instance", "create", "huge", "--cpus", "900000", "--memory", "64", "--json").json

    lines = timeline_entries(fleet("decision", "show", refused["decision_id"], "--events"))
    items = fleet("decision", "show", refused["decision_id"], "--events", "--json").json["items"]

    assert "schedule failed, insufficient resources" in lines[-1]
    assert "[warning]" in lines[-1]
    assert len(items) == len(lines)


@pytest.mark.parametrize("program", ["sf-client", "fleet"])
def test_documented_procedure_finds_instances_with_weights(
    served: Served, new_name: Names, tmp_path: Path, program: str
) -> None:
    name = new_name("weights")
    with served.namespace(name) as owner:
        weighted = created(owner, affinity={"static-runner": -10})["uuid"]
        in_metadata = created(owner, metadata={"affinity": {"a": 100, "b": 1}, "note": "x"})["uuid"]
        created(owner, affinity={"prefer_with_tag": ["web"]})
        created(owner, metadata={"note": "x"})
        with served.admin() as admin:
            key = admin.post(f"/auth/namespaces/{name}/keys", {"name": "script"}).json()["key"]
    folder = Path(sys.executable).parent if program == "fleet" else outside_tools.bin_folder("shakenfist-client")
    environment = {
        **clean_environment(),
        "PATH": f"{folder}{os.pathsep}{os.environ['PATH']}",
        "SHAKENFIST_API_URL": f"{served.url}/sf",
        "SHAKENFIST_NAMESPACE": name,
        "SHAKENFIST_KEY": key,
        "FLEET_URL": served.url,
        "FLEET_NAMESPACE": name,
        "FLEET_KEY": key,
        "XDG_CACHE_HOME": str(tmp_path),
    }

    script = FIND_WEIGHTS.replace("sf-client", program)
    ended = subprocess.run(
        ["bash", "-c", script], env=environment, capture_output=True, text=True, timeout=120, check=True
    )

    assert sorted(ended.stdout.splitlines()) == sorted(
        [f"{weighted} {{'static-runner': -10}}", f"{in_metadata} {{'a': 100, 'b': 1}}"]
    )


def test_command_finds_weighted_instances_and_flags_doubtful_ones(
    fleet: Callable[..., Ended], served: Served, tenant: As
) -> None:
    plain = created(tenant, affinity={"static-runner": -10})["uuid"]
    mixed = created(tenant, metadata={"affinity": {"a": 100, "b": -1, "c": 0}})["uuid"]
    binary = created(tenant, affinity={"prefer_with_tag": ["web"]})["uuid"]
    where = ("--config", str(served.config))

    lines = fleet("ctl", "find-weighted-affinity", *where).out.splitlines()
    found = json.loads(fleet("ctl", "find-weighted-affinity", "--json", *where).out)["items"]

    assert f"{plain} {{'static-runner': -10}}" in lines
    assert any(line.startswith(mixed) and "weights differ in size" in line for line in lines)
    assert not any(line.startswith(binary) for line in lines)
    (one,) = [item for item in found if item["uuid"] == mixed]
    assert one["mapped_to"] == {"prefer_with_tag": ["a"], "prefer_without_tag": ["b"]}
    assert one["mixed"] is True


def test_events_of_every_noun_are_filtered_alike(served: Served, tenant: As) -> None:
    made = created(tenant)
    with served.admin() as admin:
        for caller, path, message in (
            (tenant, f"/instances/{made['uuid']}/events", PLACED),
            (admin, f"/nodes/{made['node']}/events", "node registered"),
            (admin, "/auth/namespaces/timeline/events", "key created"),
        ):
            everything = pages(caller, path, 1000, newest_first=False)
            one = caller.get(f"{path}?message={message}&level=info&since_seconds=3600").json()["items"]
            beginning = caller.get(f"{path}?message={message[:5]}*&limit=1000").json()["items"]
            assert [item["message"] for item in one] == [message] * len(one)
            assert len(one) == sum(item["message"] == message for item in everything) > 0
            assert len(beginning) == sum(item["message"].startswith(message[:5]) for item in everything)
            assert caller.get(f"{path}?until_seconds=3600").json() == {"items": [], "next_cursor": None}


@pytest.mark.parametrize(
    "wrong",
    [
        *("level=loud", "level=", "message=", "since_seconds=-1", "since_seconds=x", "until_seconds=1.5"),
        *(f"message={'m' * 256}", "since_seconds=99999999999", "by=me", "limit=1001", "scheduling=true"),
    ],
)
def test_invalid_filter_is_refused(tenant: As, wrong: str) -> None:
    answer = tenant.get(f"/instances/{created(tenant)['uuid']}/events?{wrong}")

    assert (answer.status_code, answer.json()["code"]) == (400, "invalid_request")


def test_candidate_node_shows_its_outcome_in_decision(fleet: Callable[..., Ended], served: Served, tenant: As) -> None:
    made = created(tenant)
    other = {"timeline-a": "timeline-b", "timeline-b": "timeline-a"}[made["node"]]
    with served.admin() as admin:
        chosen, passed_over = (
            [
                item
                for item in admin.get(f"/nodes/{name}/events?scheduling=true&limit=20").json()["items"]
                if item["decision_id"] == made["decision_id"]
            ]
            for name in (made["node"], other)
        )
        whole = pages(admin, f"/nodes/{other}/events?scheduling=true&since_seconds=3600", 1000, newest_first=True)
        paged = pages(admin, f"/nodes/{other}/events?scheduling=true&since_seconds=3600", 3, newest_first=True)
    lines = fleet("node", "events", made["node"], "--scheduling", "--since", "600").out.splitlines()

    assert [item["message"] for item in chosen] == ["schedule candidate admitted", "schedule final candidates"]
    assert chosen[0]["payload"]["instance"] == made["uuid"]
    assert [item["message"] for item in passed_over] == ["schedule final candidates"]
    assert paged == whole
    assert any("schedule candidate admitted" in line and made["uuid"] in line for line in lines)


def test_all_timelines_share_filters_and_format(
    fleet: Callable[..., Ended], served: Served, tenant: As, new_name: Names
) -> None:
    name, node, uuid = new_name("ns"), new_name("node"), created(tenant)["uuid"]
    served.node(node)
    with served.admin() as admin, served.namespace(name):
        limits = {"limit_cpus": 0, "limit_memory_mb": 0, "limit_disk_gb": 0, "expires_in_seconds": 600}
        assert admin.post(f"/auth/namespaces/{name}/claims", limits).status_code == 201

        for words in (("node", "events", node), ("namespace", "events", name), ("claim", "events", name)):
            assert (
                len(timeline_entries(fleet(*words))) == len(fleet(*words, "--since", "1h", "--json").json["items"]) > 0
            )
        for noun, of in (("instance", uuid), ("node", node), ("namespace", name), ("claim", name)):
            first = fleet(noun, "events", of, "--json").json["items"][0]["message"]
            chosen = fleet(noun, "events", of, "--message", f"{first[:4]}*", "--level", "info", "--json").json["items"]
            assert first in {event["message"] for event in chosen}
            assert all(event["message"].startswith(first[:4]) for event in chosen)
            assert fleet(noun, "events", of, "--until", "1d").out.strip() == "no events"
            assert fleet(noun, "events", of, "--since", "yesterday").code == 2


def test_without_stages_a_placement_is_one_event(tenant: As) -> None:
    path = f"/instances/{created(tenant)['uuid']}/events"

    stored = tenant.get(f"{path}?stages=false").json()["items"]

    whole = tenant.get(path).json()["items"]
    assert [event["message"] for event in stored] == [event["message"] for event in whole if event["part"] == 0]
    assert PLACED in {event["message"] for event in stored}
    assert len(stored) < len(whole)


def test_decisions_and_operations_have_the_present_name_of_their_instance(tenant: As) -> None:
    uuid = created(tenant, name="before")["uuid"]
    tenant.call("PATCH", f"/instances/{uuid}", {"name": "after"}).raise_for_status()
    refusal = tenant.post("/instances", {"name": "huge", "cpus": 1, "memory_mb": 2**24, "placement": {"labels": OWN}})

    for path in ("/decisions", "/operations"):
        assert {row["instance_name"] for row in tenant.get(f"{path}?instance={uuid}").json()["items"]} == {"after"}
    assert tenant.get(f"/decisions/{refusal.json()['decision_id']}").json()["instance_name"] == "huge"


def test_list_by_uuid_has_only_those_that_the_caller_sees_and_the_other_filters_allow(tenant: As, admin: As) -> None:
    first = created(tenant, name="picked")["uuid"]
    second = created(tenant)["uuid"]
    created(tenant, name="left-out")
    foreign = created(admin)["uuid"]
    query = f"/instances?uuid={first}&uuid={second}&uuid={foreign}"

    assert [instance["uuid"] for instance in tenant.get(query).json()["items"]] == [second, first]
    assert [instance["uuid"] for instance in tenant.get(f"{query}&name=picked").json()["items"]] == [first]
    assert tenant.get(f"{query}&name=left-out").json()["items"] == []

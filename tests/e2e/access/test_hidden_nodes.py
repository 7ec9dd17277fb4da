"""SHOW_NODES_TO_TENANTS=false, and the events of a refused create, over HTTP."""

import re
from collections.abc import Iterator
from typing import Any

import pytest

from tests.servers import wait_until
from tests.support.api.served import As, Served, served_on

pytestmark = pytest.mark.system

SMALL = {"cpus": 1, "memory_mb": 64, "disk_gb": 1}
LEAK = re.compile(r"secret-|\b77777\b|cpu_load_1|limit_memory_mb\": ?\d{3}|largest limit|its limit of")
ABOUT_NODES = re.compile(
    r"\.(dropped|weights|figures|walk|flagged|by_affinity|(affinity|load)_detail)\."  # inside what is kept by node
    r"|\.remedy$|\.change\.(node|frees)|^\.read\.items\.(fits|binds)$"
)
REFUSED: list[dict[str, Any]] = [
    {"memory_mb": 900_000},
    {"cpus": 5000},
    {"gpus": 1},
    {"placement": {"labels": {"rack": "cordoned"}}},
    {"placement": {"labels": {"rack": "full"}}, "memory_mb": 100_000},
    {"placement_rules": [{"resource": "virtual_machine", "operator": "has_not", "tags": {"a": "b"}, "within": "row"}]},
]


@pytest.fixture(scope="module")
def served(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Served]:
    """Every small instance is placed on `own`."""
    with served_on(request, tmp_path_factory.mktemp("hidden"), workers=1) as running, running.admin() as admin:
        running.node("own")
        for rack in ("busy", "full", "cordoned"):
            figures = {"memory_max": 200_000, "memory_available": 77777, "cpu_load_1": 500.0}
            running.node(f"secret-{rack}", labels={"rack": rack}, **figures)
        admin.post("/nodes/secret-cordoned/cordon").raise_for_status()
        assert len(admin.post("/placements/explain", SMALL).json()["ranked"]) == 3
        yield running


def show_nodes(admin: As, value: str) -> None:
    admin.put("/admin/config/SHOW_NODES_TO_TENANTS", {"value": value}).raise_for_status()


def test_no_route_shows_other_nodes_to_tenant(admin: As, owner: As) -> None:
    show_nodes(admin, "false")
    bodies = [SMALL | {"affinity": {"prefer_with_tag": ["web"]}}, *(SMALL | body for body in REFUSED)]
    creates = [owner.post("/instances", body) for body in bodies]
    answers = creates + [owner.post("/placements/explain", body) for body in bodies]
    running = owner.post("/instances", SMALL | {"external": True}).json()["uuid"]
    answers.append(owner.post(f"/instances/{running}/migrate", {}))
    for again in ({"reason": "migrate"}, {"reason": "resize", "memory_mb": 900_000}):
        answers.append(owner.post("/placements/explain", {"instance": running, **again}).raise_for_status())
    answers.append(owner.post(f"/instances/{running}/resize", {"memory_mb": 900_000}))
    answers.append(owner.post("/instances", SMALL | REFUSED[4] | {"wait_for_capacity_seconds": 600}))
    assert [answer.status_code for answer in answers[-2:]] == [507, 202]
    refused_resize, pending = (answer.json() for answer in answers[-2:])
    made = creates[0].json()
    assert made["node"] == "own"
    assert all(answer.json()["counts"] for answer in creates[1:])
    names = {"name": "own", "namespace": owner.get(f"/instances/{made['uuid']}").json()["namespace"]}
    uuids = {
        "instances": [
            made["uuid"],
            running,
            pending["uuid"],
            *(answer.json()["instance_uuid"] for answer in creates[1:]),
        ],
        "decisions": [refused_resize["decision_id"], *(answer.json()["decision_id"] for answer in creates)],
        "operations": [made["operation_id"]],
    }
    paths = ["/placements/capacity?cpus=1&memory_mb=64", f"/instances/{made['uuid']}/why?expected=secret-cordoned"]
    for path, methods in admin.get("/openapi.json").json()["paths"].items():
        # The console and a screenshot wait for a worker.
        if "get" in methods and not path.endswith(("/console", "/screenshot")):
            named = re.sub(r"\{(?!uuid)(\w+)\}", lambda found: names.get(found[1], "x"), path)
            paths += [named.format(uuid=uuid) for uuid in uuids.get(path.split("/")[1], [made["uuid"]])]
    answers += [owner.get(path) for path in dict.fromkeys(paths)]

    assert [(answer.url.path, answer.text) for answer in answers if LEAK.search(answer.text)] == []
    assert not [answer.url for answer in answers if answer.status_code in {429, 500}]
    assert LEAK.search(admin.get(paths[0]).text)
    show_nodes(admin, "true")
    assert LEAK.search(owner.get(paths[0]).text)


def field_paths(value: Any, prefix: str = "") -> set[str]:
    if isinstance(value, list):
        return {path for item in value for path in field_paths(item, prefix)}
    if not isinstance(value, dict):
        return set()
    paths = {f"{prefix}.{name}" for name in value}
    return paths.union(*(field_paths(item, f"{prefix}.{name}") for name, item in value.items()))


def test_tenant_learns_which_resource_is_short(admin: As, owner: As) -> None:
    show_nodes(admin, "false")
    admin.put("/nodes/secret-full", {"custom_resources": {"licence": 1}}).raise_for_status()
    body = SMALL | {"custom_resources": {"licence": 2}}

    refusal = owner.post("/instances", body).json()
    dry_run = owner.post("/placements/explain", body).json()
    stored = owner.get(f"/decisions/{refusal['decision_id']}").json()

    assert refusal["short_resources"] == dry_run["short_resources"] == ["licence"]
    for text in (refusal["detail"], dry_run["summary"], stored["summary"], stored["record"]["summary"]):
        assert text == "out_of_capacity; 0 of 4 nodes fit: 3 resources (not enough licence), 1 scheduling_state"


def refusal_with_remedies(owner: As, body: dict[str, Any]) -> dict[str, Any]:
    """The API leaves the remedies out for a while after each search; see `CpuBudget`."""
    refusals = []

    def has_remedies() -> bool:
        refusals.append(owner.post("/instances", body).json())
        return "remedies" in refusals[-1]

    wait_until(has_remedies, seconds=60, what="a refusal has its remedies")
    return refusals[-1]


def test_tenant_loses_only_the_fields_that_are_about_nodes(admin: As, owner: As) -> None:
    """A new field fails here until it is listed, either in `redaction` or in `ABOUT_NODES`."""
    bodies = [
        SMALL | {"affinity": {"prefer_with_tag": ["web"]}, "tags": {"a": "b"}},
        *(SMALL | body for body in REFUSED),
    ]
    creates = [owner.post("/instances", body).json() for body in bodies]
    instance = f"/instances/{creates[0]['uuid']}"
    namespace = owner.get(instance).json()["namespace"]
    paths = [f"{instance}/events", f"{instance}/why", f"/auth/namespaces/{namespace}/events", "/decisions"]
    paths += [f"/decisions/{made['decision_id']}{tail}" for made in creates for tail in ("", "/events")]
    paths.append("/placements/capacity?cpus=1&memory_mb=64")

    def documents(show: str) -> dict[str, list[Any]]:
        show_nodes(admin, show)
        return {
            "read": [owner.get(path).json() for path in paths],
            "explained": [owner.post("/placements/explain", body).json() for body in bodies],
            "refused": [refusal_with_remedies(owner, body) for body in bodies[1:]],
        }

    whole = documents("true")
    hidden = documents("false")

    lost = field_paths(whole) - field_paths(hidden)
    assert sorted(path for path in lost if not ABOUT_NODES.search(path)) == []


def test_tenant_keeps_counts_reasons_and_its_own_remedies(admin: As, owner: As) -> None:
    show_nodes(admin, "false")
    refusal = owner.post("/instances", SMALL | {"memory_mb": 900_000}).json()
    record = owner.get(f"/decisions/{refusal['decision_id']}").json()["record"]
    (stage,) = owner.get(f"/instances/{refusal['instance_uuid']}/events?message=schedule has no*").json()["items"]

    assert refusal["detail"] == "out_of_capacity; 0 of 4 nodes fit: 3 sufficient_idle_memory, 1 scheduling_state"
    assert record["counts"]["scheduling_state"] == {"cordoned": 1}
    assert re.fullmatch(r"Ask for \d+ MiB of memory instead of 900000\.", record["remedies"][0]["text"])
    assert stage["payload"]["dropped_by_reason"] == {"over_limit_memory_mb": 3}


@pytest.mark.parametrize("newest_first", [True, False])
def test_refused_create_has_events(admin: As, owner: As, newest_first: bool) -> None:
    refusal = admin.post("/instances", SMALL | {"memory_mb": 900_000}).json()
    path = f"/instances/{refusal['instance_uuid']}/events?newest_first={newest_first}&limit=4"
    pages = [admin.get(path).json()]
    while cursor := pages[-1]["next_cursor"]:
        pages.append(admin.get(f"{path}&cursor={cursor}").json())
    messages = [event["message"] for page in pages for event in page["items"]][:: -1 if newest_first else 1]

    expected = admin.get(f"/decisions/{refusal['decision_id']}/events").json()["items"]
    assert messages == [event["message"] for event in expected]
    assert messages[-1] == "schedule failed, insufficient resources"
    assert owner.get(path).status_code == 404

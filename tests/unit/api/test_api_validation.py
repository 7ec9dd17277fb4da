"""Each invalid field of each body gives a 400 that names the field, never a 500."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

import httpx
import pytest

from tests.support.api.api_client import admin_on_sqlite
from tests.support.api.served import METRICS, As, assert_problem

LONG = "x" * 4000
TEXTS: tuple[Any, ...] = (1, True, [], {}, LONG, "a\0b", "\ud800")
NAMES: tuple[Any, ...] = (*TEXTS, None, "", " ", "-a", "a b", "a/b", "ä", "a\n")
INTS: tuple[Any, ...] = ("1", 1.5, True, [], {}, -1, 2**63, 10**400)
MAPS: tuple[Any, ...] = (1, "a", True, [1])
DEEP: tuple[Any, ...] = tuple({"a": json.loads("[" * levels + "]" * levels)} for levels in (16, 40, 400))
SHAPE: Mapping[str, Any] = {"name": "x", "cpus": 1, "memory_mb": 1, "disk_gb": 0}


class Body(NamedTuple):
    """A valid body, with invalid values per field. `{node}` and `{ns}` are placeholders for existing objects."""

    method: str
    path: str
    good: Mapping[str, Any]
    bad: Mapping[str, tuple[Any, ...]]


RULE: Mapping[str, Any] = {"resource": "virtual_machine", "operator": "has_not", "tags": {"role": "db"}}
INSTANCE_FIELDS: Mapping[str, tuple[Any, ...]] = {
    "name": NAMES,
    "namespace": (*TEXTS, "a b"),
    "cpus": (*INTS, None, 0),
    "memory_mb": (*INTS, None, 0),
    "disk_gb": (*INTS, None),
    "image": (*TEXTS, None),
    "tags": (
        *MAPS,
        None,
        {"a": 1},
        {"": "x"},
        {"a=b": "x"},
        {"a": LONG},
        {"k" * 200: ""},
        {"a": "\0"},
        {"\0": "a"},
        {"a": "1", " a": "2"},
    ),
    "affinity": (
        *MAPS,
        *DEEP,
        {"require_with_tag": "a"},
        {"require_with_tag": [1]},
        {"prefer_with_tag": [""]},
        {"prefer_with_tag": ["a"], "b": 1},
        {"a": True},
        {"a": None},
        {"a": 1.5},
        {"a": 10**400},
    ),
    "metadata": (*MAPS, *DEEP, {"affinity": 1}, {"affinity": {"a": "b"}}),
    "placement": (
        *(1, "a", [], {"bogus": 1}, {"node": 1}, {"node": "a b"}, {"labels": {"a": 1}}, {"labels": 1}),
        *({"labels": {"bad key": "x"}}, {"labels": {"a": ""}}, {"labels": {"a": "x" * 64}}),
    ),
    "placement_rules": (
        *(1, "a", True, {}, [1], [{}], [{**RULE, "weight": 1}], [{**RULE, "operator": "is"}], [{**RULE, "tags": {}}]),
        *([RULE] * 17, [RULE] * 5000, [{"any_of": []}], [{"any_of": [RULE], "all_of": [RULE]}]),
        *([{**RULE, "within": ""}], [{**RULE, "resource": "metal_server", "within": "rack"}]),
    ),
    "region": (*TEXTS, None, "a b", "-"),
    "arch": (*TEXTS, None, "sparc"),
    "gpus": (*INTS, None),
    "gpu_kind": (*TEXTS, None),
    "gpu_profile": (*TEXTS, None, "half", "1g.10gb"),
    "strategy": (*TEXTS, None, "A B"),
    "sleep_after_idle_seconds": (*INTS, None),
    **dict.fromkeys(("disk_iops", "disk_rate_mb", "network_rate_mb"), (*INTS, None)),
    "wait_for_capacity_seconds": (*INTS, None),
    "bogus": (1, None, "a"),
}
NODE_FIELDS: Mapping[str, tuple[Any, ...]] = {
    "labels": (*MAPS, None, {"a": 1}, {"": "x"}, {"a b": "x"}, {"a": "x y"}, {"a": LONG}, {"-a": "b"}),
    "region": (*TEXTS, None, "a b"),
    "arch": (*TEXTS, None, "sparc"),
    "backend": (*TEXTS, None, "xen"),
    "sleepy_pool": (1, "true", None, []),
    "max_instances": INTS,
    "gpu_kind": (*TEXTS, None, "<b>"),
    "gpu_count": (*INTS, None),
    "mig_profiles": (*MAPS, None, {"half": 1}, {"1g.10gb": 0}, {"1g.10gb": "1"}, {"1g.10gb": True}, {"": 1}),
    "bogus": (1,),
}
LABEL_CHANGES: tuple[Any, ...] = (
    *NODE_FIELDS["labels"],
    {"a b": None},
    {"a": ""},
    {f"k{at}": "v" for at in range(129)},
)
UNITS: Mapping[str, tuple[Any, ...]] = {
    "gpus": (
        *(1, "a", {}, [1], [{}], [{"uuid": ""}], [{"uuid": "a b"}], [{"uuid": LONG}], [{"uuid": "a", "bogus": 1}]),
        *([{"uuid": "a", "mig_mode": 1}], [{"uuid": "a", "memory_mb": -1}], [{"uuid": "a", "memory_mb": 2**64}]),
        *([{"uuid": "a"}, {"uuid": "a"}], [{"uuid": "a", "model": "m" * 256}], [{"uuid": "a", "iommu_group": "1"}]),
        *([{"uuid": f"GPU-{at}"} for at in range(1025)], [{"uuid": "a", "model": "a\0"}]),
    ),
    "mig_instances": (
        *(1, "a", {}, [1], [{"uuid": "a"}], [{"uuid": "a", "profile": ""}], [{"uuid": "a", "profile": "half"}]),
        *([{"uuid": "a", "profile": "1g.10gb", "parent_gpu_uuid": "a b"}], [{"uuid": "", "profile": "1g.10gb"}]),
        [{"uuid": "a", "profile": "1g.10gb"}] * 2,
    ),
}
NOT_FLAGS: tuple[Any, ...] = ("yes", 1, [])
NOT_FIGURES: tuple[Any, ...] = ("1", True, [], -1, 2**40 + 1)
FIGURES: tuple[Any, ...] = tuple(
    {**METRICS, name: wrong} for name in METRICS for wrong in (NOT_FLAGS if name == "is_hypervisor" else NOT_FIGURES)
)
BODIES = (
    Body("POST", "/auth", {"namespace": "a", "key": "b"}, {
        "namespace": (*TEXTS, None, ""), "key": (*TEXTS, None, ""), "bogus": (1,),
    }),
    Body("POST", "/auth/namespaces", {"name": "a"}, {"name": NAMES, "bogus": (1,)}),
    Body("POST", "/auth/namespaces/{ns}/keys", {"name": "a"}, {
        "name": NAMES, "expires_in_seconds": (*INTS, 0), "bogus": (1,),
    }),
    Body("POST", "/auth/namespaces/{ns}/keys/absent/rotate", {}, {
        "grace_seconds": (*INTS, None, 30 * 86_400 + 1), "expires_in_seconds": (*INTS, 0), "bogus": (1,),
    }),
    Body("POST", "/nodes", {"name": "a"}, {"name": NAMES, **NODE_FIELDS}),
    Body("PUT", "/nodes/{node}", {"region": ""}, {**NODE_FIELDS, "label_changes": LABEL_CHANGES}),
    Body("PUT", "/nodes/{node}/metrics", {"metrics": METRICS}, {
        "age_seconds": ("1", True, None, [], -1, 1e300, 10**400),
        "metrics": (1, "a", None, [], {"Bad Name": 1}, {"x": {}}, {"x": LONG}, *FIGURES),
        "failed": (*MAPS, None, {"cpu": 1}, {"cpu": LONG}),
        "healthy": (1, "true", []),
        "health_detail": (*MAPS, None, {"path": 1}),
        **UNITS,
        "bogus": (1,),
    }),
    Body("PUT", "/nodes/{node}/gpus", {}, {**UNITS, "bogus": (1,)}),
    Body("POST", "/instances", SHAPE, INSTANCE_FIELDS),
    Body("POST", "/placements/explain", SHAPE, INSTANCE_FIELDS),
    Body("PUT", "/admin/config/SCHEDULER_TARGET_LOAD", {"value": "0.75"}, {
        "value": ([], {}, None, "a\0b"), "bogus": (1,),
    }),
)  # fmt: skip
READERS = [pytest.param(body, id=f"{body.method} {body.path}") for body in BODIES]


@pytest.fixture(scope="module")
def admin(tmp_path_factory: pytest.TempPathFactory) -> Iterator[As]:
    with admin_on_sqlite(tmp_path_factory.mktemp("api")) as caller:
        yield caller


@pytest.fixture(scope="module")
def places(admin: As) -> dict[str, str]:
    admin.post("/nodes", {"name": "bodies", "backend": "simulated"}).raise_for_status()
    admin.put("/nodes/bodies/metrics", {"metrics": METRICS}).raise_for_status()
    admin.post("/auth/namespaces", {"name": "bodies"}).raise_for_status()
    return {"node": "bodies", "ns": "bodies"}


def send(admin: As, body: Body, places: Mapping[str, str], content: Mapping[str, Any]) -> httpx.Response:
    path = body.path.format(**places)
    # The client's encoder rejects lone surrogates, so send them as escapes.
    return admin.raw(body.method, path, json.dumps(content).encode())


def top_of(field: str) -> str:
    """The top-level field of a path: `tags` for `tags[a]`."""
    return re.split(r"[.\[]", field, maxsplit=1)[0]


@pytest.mark.parametrize("body", READERS)
def test_each_invalid_field_is_refused_by_name(admin: As, places: dict[str, str], body: Body) -> None:
    for name, values in body.bad.items():
        for value in values:
            answer = send(admin, body, places, {**body.good, name: value})

            try:
                # JSON parsers need not preserve numbers with hundreds of digits.
                document = assert_problem(answer, 400, "invalid_request")
                fields = [item["field"] for item in document["errors"]]
                assert name in {top_of(field) for field in fields}, (name, document)
            except AssertionError as wrong:
                raise AssertionError(f"{name}={value!r:.80}: {wrong}") from None


@pytest.mark.parametrize("body", READERS)
def test_each_missing_required_field_is_named(admin: As, places: dict[str, str], body: Body) -> None:
    required = [
        name for name in body.good if name in {"name", "cpus", "memory_mb", "metrics", "key", "namespace", "value"}
    ]
    if body.path in {"/instances", "/placements/explain"}:
        required.remove("name")

    for name in required:
        rest = {field: value for field, value in body.good.items() if field != name}
        assert_problem(send(admin, body, places, rest), 400, "invalid_request", name)


@pytest.mark.parametrize("body", READERS)
def test_all_problems_of_body_are_reported_together(admin: As, places: dict[str, str], body: Body) -> None:
    wrong = {name: values[0] for name, values in body.bad.items()}

    document = assert_problem(send(admin, body, places, wrong), 400, "invalid_request")

    assert {top_of(item["field"]) for item in document["errors"]} >= set(wrong)


@pytest.mark.parametrize("body", READERS)
def test_validation_stops_at_first_unknown_fields(admin: As, places: dict[str, str], body: Body) -> None:
    answer = send(admin, body, places, {**body.good, **{f"x{number}": 1 for number in range(200)}})

    assert [item["field"] for item in answer.json()["errors"]] == ["x0", "x1", "x2", "x3", "x4"]


def test_validation_stops_at_first_bad_destination(admin: As) -> None:
    answer = admin.post("/placements/explain", {"instance": "a", "reason": "migrate", "destinations": [1] * 200})

    assert [item["field"] for item in answer.json()["errors"]] == ["destinations[0]"]


def test_node_label_update_modes_are_mutually_exclusive(admin: As, places: dict[str, str]) -> None:
    path = f"/nodes/{places['node']}"
    for labels in ({}, {"a": "b"}):
        document = assert_problem(
            admin.put(path, {"labels": labels, "label_changes": {"c": "d"}}), 400, "invalid_request"
        )
        assert "label_changes some: give one of them" in document["detail"]

    changed = [
        admin.put(path, {"label_changes": changes}).json()["labels"]
        for changes in ({"a": "b", "c": "d"}, {"a": None, "absent": None}, {}, {"c": None})
    ]
    assert changed == [{"a": "b", "c": "d"}, {"c": "d"}, {"c": "d"}, {}]


@pytest.mark.parametrize("path", ["/instances", "/placements/explain"])
def test_unknown_strategy_is_reported_with_other_problems(admin: As, path: str) -> None:
    document = assert_problem(admin.post(path, {**SHAPE, "cpus": True, "strategy": "tetris"}), 400, "invalid_request")

    assert [item["field"] for item in document["errors"]] == ["cpus", "strategy"]
    assert "installed: balanced" in document["errors"][1]["message"]


def test_malformed_strategy_name_is_reported_once(admin: As) -> None:
    document = assert_problem(admin.post("/instances", {**SHAPE, "strategy": "te tris"}), 400, "invalid_request")

    assert [item["field"] for item in document["errors"]] == ["strategy"]


UNREADABLE: Mapping[str, tuple[bytes, str]] = {
    "half a document": (b'{"name": ', "body"),
    "no document": (b"", "body"),
    "not json": (b"name=x", "body"),
    "a list": (b"[]", "body"),
    "a text": (b'"x"', "body"),
    "null": (b"null", "body"),
    "two documents": (b"{}{}", "body"),
    "not utf-8": (b'{"name": "\xff"}', "body"),
    "NaN": (b'{"name": "x", "cpus": NaN}', "body"),
    "infinity": (b'{"name": "x", "cpus": 1e999}', "body"),
    "minus infinity": (b'{"name": "x", "cpus": -Infinity}', "body"),
    "a key twice": (b'{"name": "x", "name": "y"}', "name"),
    "a nested key twice": (b'{"name": "x", "tags": {"a": "b", "a": "c"}}', "a"),
    "deep nesting": (b'{"name": ' + b"[" * 200_000, "body"),
    "a number of thousands of digits": (b'{"name": "x", "cpus": ' + b"9" * 10_000 + b"}", "body"),
    "a control character": (b'{"name": "a\nb"}', "body"),
    "a byte order mark": (b'\xef\xbb\xbf{"name": "x"}', "body"),
}


@pytest.mark.parametrize("name", UNREADABLE)
@pytest.mark.parametrize("path", ["/instances", "/nodes", "/auth", "/auth/namespaces"])
@pytest.mark.usefixtures("paused_collector")
def test_invalid_json_is_refused(admin: As, path: str, name: str) -> None:
    content, field = UNREADABLE[name]

    expected = (413, "body_too_large") if path == "/auth" and len(content) > 4096 else (400, "invalid_request")

    assert_problem(admin.raw("POST", path, content), *expected, field)


@pytest.mark.parametrize("content_type", ["text/plain", "application/x-www-form-urlencoded", "multipart/form-data", ""])
def test_wrong_content_type_error_names_expected_type(admin: As, content_type: str) -> None:
    answer = admin.raw("POST", "/instances", b'{"cpus": 1, "memory_mb": 1}', Content_Type=content_type)

    document = assert_problem(answer, 400, "invalid_request", "body")
    assert "application/json" in document["detail"]


def test_oversized_body_is_413_with_or_without_content_length(admin: As) -> None:
    big = b'{"name": "' + b"x" * (2 * 1024 * 1024) + b'"}'

    stated = admin.raw("POST", "/instances", big)
    streamed = admin.raw("POST", "/instances", iter([big[: len(big) // 2], big[len(big) // 2 :]]))

    assert_problem(stated, 413, "body_too_large", "body")
    assert_problem(streamed, 413, "body_too_large", "body")


def test_defaults_of_optional_fields_are_accepted(admin: As, places: dict[str, str]) -> None:
    defaults: dict[str, Any] = {
        "affinity": None,
        "metadata": {},
        "placement": {},
        "placement_rules": [],
        "region": "",
        "gpus": 0,
    }

    answer = admin.post("/placements/explain", {**SHAPE, **defaults, "strategy": "load-aware"})

    assert answer.status_code == 200, answer.text


BAD_PLACES: tuple[tuple[str, str, str], ...] = (
    ("GET", "/instances/no%20name", "uuid"),
    ("GET", "/instances/%00", "uuid"),
    ("DELETE", "/instances/-1", "uuid"),
    ("GET", "/decisions/x", "uuid"),
    ("GET", "/operations/x", "uuid"),
    ("POST", "/operations/x/retry", "uuid"),
    ("GET", "/nodes/a%00b", "name"),
    ("GET", "/nodes/a%20b", "name"),
    ("GET", "/nodes/" + "x" * 300, "name"),
    ("POST", "/nodes/%ff/cordon", "name"),
    ("GET", "/auth/namespaces/a%00", "namespace"),
    ("GET", "/admin/config/a%00", "key"),
    ("GET", "/admin/config/NO_SUCH_KEY", "NO_SUCH_KEY"),
    ("GET", "/admin/config/NODE_LABELS", "NODE_LABELS"),
    ("GET", "/instances?limit=0", "limit"),
    ("GET", "/instances?limit=-1", "limit"),
    ("GET", "/instances?limit=1001", "limit"),
    ("GET", "/instances?limit=" + "9" * 30, "limit"),
    ("GET", "/instances?limit=ten", "limit"),
    ("GET", "/instances?cursor=x", "cursor"),
    ("GET", "/instances?cursor=1.2", "cursor"),
    ("GET", "/instances?cursor=" + "9" * 500, "cursor"),
    ("GET", "/instances?cursor=%00", "cursor"),
    ("GET", "/instances?state=flying", "state"),
    ("GET", "/instances?node=%00", "node"),
    ("GET", "/instances?namespce=a", "namespce"),
    ("GET", "/nodes?limit=0", "limit"),
    ("GET", "/nodes?cursor=" + "x" * 500, "cursor"),
    ("GET", "/nodes?cursor=%00", "cursor"),
    ("GET", "/nodes?cursor=", "cursor"),
    ("GET", "/auth/namespaces?cursor=a%20b", "cursor"),
    ("GET", "/auth/namespaces/bodies/keys?cursor=%F0%9F%98%80", "cursor"),
    ("GET", "/auth/namespaces/bodies/events?cursor=x", "cursor"),
    ("GET", "/nodes/bodies/events?scheduling=true&cursor=1", "cursor"),
    ("GET", "/decisions?outcome=%00", "outcome"),
    ("GET", "/decisions?outcome=foo", "outcome"),
    ("GET", "/decisions?instance=%20", "instance"),
    ("GET", "/operations?state=x", "state"),
    ("GET", "/operations?cursor=x", "cursor"),
    ("GET", "/nodes/bodies/events?cursor=x", "cursor"),
    ("GET", "/nodes/bodies/events?limit=1001", "limit"),
    ("GET", "/nodes/bodies/events?newest_first=perhaps", "newest_first"),
    ("GET", "/placements/capacity?cpus=0&memory_mb=1", "cpus"),
    ("GET", "/healthz?x=1", "x"),
)


@pytest.mark.parametrize(("method", "path", "field"), BAD_PLACES)
def test_bad_path_or_query_value_is_400_that_names_it(
    admin: As, places: dict[str, str], method: str, path: str, field: str
) -> None:
    assert_problem(admin.call(method, path), 400, "invalid_request", field)


@pytest.mark.parametrize(
    ("key", "value", "sentence"),
    [
        ("SCHEDULER_TARGET_LOAD", None, "value: must be a string, a number, true or false, not null"),
        ("SCHEDULER_TARGET_LOAD", ["1"], "value: must be a string, a number, true or false, not a list"),
        ("NO-KEY", "1", "key: must consist of letters, digits and '_'"),
    ],
)
def test_invalid_setting_gets_one_readable_message(admin: As, key: str, value: Any, sentence: str) -> None:
    document = assert_problem(admin.put(f"/admin/config/{key}", {"value": value}), 400, "invalid_request")

    assert document["detail"] == sentence
    assert len(document["errors"]) == 1


def test_unknown_paths_and_methods_are_problem_documents(admin: As) -> None:
    assert_problem(admin.get("/nowhere"), 404, "not_found")
    refused = admin.call("PATCH", "/instances")
    assert_problem(refused, 405, "method_not_allowed")
    assert "GET" in refused.headers["allow"]


@pytest.mark.parametrize("key", ["", "x" * 256, "tab\there", "ä"])
def test_bad_idempotency_key_is_refused_by_name(admin: As, key: str) -> None:
    sent = [*admin.headers.items(), ("Idempotency-Key", key)]

    answer = admin.client.post(
        "/auth/namespaces",
        json={"name": "ns"},
        headers=[(name.encode(), value.encode()) for name, value in sent],
    )

    assert_problem(answer, 400, "invalid_request", "Idempotency-Key")


@pytest.mark.parametrize("query", ["object_type=host", "level=loud", "since_seconds=-1", "cursor=x", "what=1", "by="])
def test_invalid_event_query_is_refused(admin: As, query: str) -> None:
    assert_problem(admin.get(f"/admin/events?{query}"), 400, "invalid_request", query.partition("=")[0])


BAD_SHAPES = (
    ("cpus=0&memory_mb=1", "cpus"),
    ("cpus=1", "memory_mb"),
    ("cpus=true&memory_mb=1", "cpus"),
    ("cpus=1&memory_mb=NaN", "memory_mb"),
    ("cpus=1&memory_mb=1&disk_gb=-1", "disk_gb"),
    ("cpus=1&memory_mb=99999999999999999999", "memory_mb"),
    ("cpus=1&memory_mb=1&gpus=-1", "gpus"),
    ("cpus=1&memory_mb=1&gpu_profile=1g.10gb", "gpu_profile"),
    ("cpus=1&memory_mb=1&label=rack", "label"),
    ("cpus=1&memory_mb=1&label=rack%3Da&label=rack%3Db", "label"),
    ("cpus=1&memory_mb=1&arch=z80", "arch"),
    ("cpus=1&memory_mb=1&region=%00", "region"),
    ("cpus=1&memory_mb=1&limit=0", "limit"),
    ("cpus=1&memory_mb=1&cursor=x", "cursor"),
    ("cpus=1&memory_mb=1&colour=red", "colour"),
)


@pytest.mark.parametrize(("query", "field"), BAD_SHAPES)
def test_bad_shape_is_400_that_names_parameter(admin: As, query: str, field: str) -> None:
    assert_problem(admin.get(f"/placements/capacity?{query}"), 400, "invalid_request", field)

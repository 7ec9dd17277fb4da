"""Request validation: each error names the field and describes the valid values."""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Any, Final
from uuid import UUID

import pytest
from pydantic import TypeAdapter, ValidationError

from fleet.model.body_problems import field_of, problems_of
from fleet.model.errors import InvalidRequest
from fleet.model.input_errors import PROBLEMS_MAX
from fleet.model.request import InstanceRequest, PlacementRequest, Reason, parse_placement_request, parse_stored_request
from fleet.services.inventory.nodes import NodeChange, SampleBody

BASE: Final[Mapping[str, Any]] = {"cpus": 1, "memory_mb": 1}
LABEL: Final = "must be 1 to 63 letters, digits, '.', '_' or '-', starting and ending with a letter or digit"
REASONS: Final = "must be 'create', 'resize', 'migrate' or 'evacuate'"
WITH_TAGS: Final = {"require_with_tag": ["a"]}
RULE: Final = {"resource": "virtual_machine", "operator": "has", "tags": {"a": "b"}}

TABLE: Final[tuple[tuple[Mapping[str, Any], str, str], ...]] = (
    ({"cpus": 0}, "cpus", "0 is below 1, the minimum"),
    ({"cpus": -3}, "cpus", "-3 is below 1, the minimum"),
    ({"cpus": 1_000_001}, "cpus", "1000001 is above 1000000, the maximum"),
    ({"cpus": True}, "cpus", "must be a whole number, not true"),
    ({"cpus": "2"}, "cpus", "must be a whole number, not a string"),
    ({"cpus": 1.0}, "cpus", "must be a whole number, not 1.0"),
    ({"cpus": math.nan}, "cpus", "must be a whole number, not nan"),
    ({"cpus": math.inf}, "cpus", "must be a whole number, not inf"),
    ({"cpus": None}, "cpus", "must be a whole number, not null"),
    ({"cpus": []}, "cpus", "must be a whole number, not a list"),
    ({"memory_mb": 0}, "memory_mb", "0 is below 1, the minimum"),
    ({"memory_mb": 2**41}, "memory_mb", "2199023255552 is above 1099511627776, the maximum"),
    ({"memory_mb": 10**400}, "memory_mb", "the number is above 1099511627776, the maximum"),
    ({"memory_mb": False}, "memory_mb", "must be a whole number, not false"),
    ({"disk_gb": -1}, "disk_gb", "-1 is below 0, the minimum"),
    ({"gpus": -1}, "gpus", "-1 is below 0, the minimum"),
    ({"sleep_after_idle_seconds": -1}, "sleep_after_idle_seconds", "-1 is below 0, the minimum"),
    (
        {"wait_for_capacity_seconds": 2**40},
        "wait_for_capacity_seconds",
        "1099511627776 is above 2147483648, the maximum",
    ),
    ({"name": 1}, "name", "must be a string, not a whole number; put it in quotes"),
    (
        {"name": "-a"},
        "name",
        "must be 1-63 letters, digits, '.', '_' or '-', starting and ending with a letter or digit",
    ),
    ({"image": "x" * 1001}, "image", "has 1001 characters, at most 1000 are allowed"),
    ({"bogus": 1}, "bogus", "unknown field"),
    ({"destinations": "n1"}, "destinations", "must be a list, not a string"),
    ({"destinations": ["n1", 2]}, "destinations[1]", "must be a string, not a whole number; put it in quotes"),
    (
        {"destinations": ["n" * 64]},
        "destinations[0]",
        "must be 1-63 letters, digits, '.', '_' or '-', starting and ending with a letter or digit",
    ),
    ({"tags": 1}, "tags", "must be an object of tags, or a list of their keys, not a whole number"),
    ({"tags": ["a", 1]}, "tags", "must be an object of tags, or a list of their keys, not a list"),
    (
        {"tags": {"a": 1}},
        "tags[a]",
        "tag values must be strings; the value of key 'a' is a whole number; put it in quotes",
    ),
    ({"tags": {"": "x"}}, 'tags[""]', "a tag needs a key"),
    ({"tags": {" ": "x"}}, 'tags[""]', "a tag needs a key"),
    ({"tags": ["a=b"]}, "tags[a=b]", "the key 'a=b' must not contain '='"),
    (
        {"tags": {"k" * 129: ""}},
        f"tags[{'k' * 60}…]",
        f"the key '{'k' * 60}…' has 129 characters, a key takes at most 128",
    ),
    ({"tags": {"k": "v" * 1001}}, "tags[k]", "the value of key 'k' has 1001 characters, a value takes at most 1000"),
    ({"tags": {"a": "1", " a": "2"}}, "tags[a]", "the key 'a' is repeated: white space at its ends does not count"),
    ({"tags": {str(n): "" for n in range(65)}}, "tags", "at most 64 tags, got 65"),
    ({"placement": 1}, "placement", "must be an object, not a whole number"),
    ({"placement": {"bogus": 1}}, "placement.bogus", "unknown field"),
    ({"placement": {"node": 1}}, "placement.node", "must be a string, not a whole number; put it in quotes"),
    ({"placement": {"labels": [1]}}, "placement.labels", "must be an object of labels, not a list"),
    (
        {"placement": {"labels": {"a": 1}}},
        "placement.labels[a]",
        "the value must be a string, not a whole number; put it in quotes",
    ),
    ({"placement": {"labels": {"bad key": "x"}}}, "placement.labels[bad key]", f"the key 'bad key' {LABEL}"),
    ({"placement": {"labels": {"a": "bad value"}}}, "placement.labels[a]", f"the value 'bad value' {LABEL}"),
    ({"placement": {"labels": {"a": ""}}}, "placement.labels[a]", f"the value '' {LABEL}"),
    (
        {"placement": {"labels": {f"k{n}": "v" for n in range(65)}}},
        "placement.labels",
        "takes at most 64 labels, not 65",
    ),
    ({"region": "eu west"}, "region", f"'eu west' is not a region's name: it {LABEL}, or empty"),
    ({"arch": "Sparc"}, "arch", "'Sparc' is not known; must be one of amd64, arm64 (or x86_64, aarch64)"),
    (
        {"strategy": "Best Fit"},
        "strategy",
        (
            "'Best Fit' is not a strategy's name: 1 to 63 lower-case letters, digits, '_' and '-', "
            "with a letter or digit at both ends"
        ),
    ),
    (
        {"gpu_kind": "k" * 129},
        "gpu_kind",
        "must be a card's name or a part of it, at most 128 printable characters",
    ),
    (
        {"gpus": 1, "gpu_profile": "half"},
        "gpu_profile",
        "'half' is not a MIG profile; write slices and memory like '1g.10gb' or '1g.10gb+me'",
    ),
    (
        {"gpu_profile": "1G.10gb"},
        "gpu_profile",
        "'1g.10gb' needs gpus of 1 or more: the number of slices",
    ),
    (
        {"gpus": 1, "gpu_kind": "NVIDIA V100", "gpu_profile": "1g.10gb"},
        "gpu_profile",
        "cards of kind 'NVIDIA V100' have no MIG; leave out gpu_kind or gpu_profile",
    ),
    ({"affinity": []}, "affinity", "must be an object of lists or of weights, not a list"),
    (
        {"affinity": {"prefer_with_tag": "a"}},
        "affinity.prefer_with_tag",
        ("must be a list of tags, each 'key' or 'key=value', not a string"),
    ),
    (
        {"affinity": {"require_with_tag": [1]}},
        "affinity.require_with_tag[0]",
        ("must be a tag, 'key' or 'key=value', not a whole number; put it in quotes"),
    ),
    (
        {"affinity": {"require_without_tag": ["a", " "]}},
        "affinity.require_without_tag[1]",
        ("must be a tag, 'key' or 'key=value', not an empty string"),
    ),
    ({"affinity": {"prefer_without_tag": ["=v"]}}, "affinity.prefer_without_tag[0]", "a tag needs a key"),
    ({"affinity": {"prefer_with_tag": ["t"] * 65}}, "affinity.prefer_with_tag", "takes at most 64 tags, not 65"),
    (
        {"affinity": {**WITH_TAGS, "db": 1}},
        "affinity.db",
        (
            "'db' cannot be combined with require_with_tag, "
            "require_without_tag, prefer_with_tag, prefer_without_tag; put it in one"
        ),
    ),
    ({"affinity": {"db": True}}, "affinity.db", "the weight of 'db' must be a whole number, not true"),
    ({"affinity": {"db": None}}, "affinity.db", "the weight of 'db' must be a whole number, not null"),
    (
        {"affinity": {"db": [1]}},
        "affinity.db",
        (
            "the weight of 'db' must be a whole number, not a list; lists are called require_with_tag, "
            "require_without_tag, prefer_with_tag, prefer_without_tag"
        ),
    ),
    ({"affinity": {"db": math.inf}}, "affinity.db", "the weight of 'db' must be a whole number, not inf"),
    ({"affinity": {"db": math.nan}}, "affinity.db", "the weight of 'db' must be a whole number, not nan"),
    ({"affinity": {"db": 1.5}}, "affinity.db", "the weight of 'db' must be a whole number, not 1.5"),
    (
        {"affinity": {"db": 2**63}},
        "affinity.db",
        "the weight of 'db' is too large; only its sign counts, write 1 or -1",
    ),
    ({"affinity": {"": 1}}, 'affinity.""', "must be a tag, 'key' or 'key=value', not an empty string"),
    ({"affinity": {f"t{n}": 1 for n in range(65)}}, "affinity", "takes at most 64 weights, not 65"),
    (
        {"metadata": {"affinity": 1}},
        "metadata.affinity",
        "must be an object of lists or of weights, not a whole number",
    ),
    (
        {"metadata": {"affinity": {"prefer_with_tag": [""]}}},
        "metadata.affinity.prefer_with_tag[0]",
        ("must be a tag, 'key' or 'key=value', not an empty string"),
    ),
    (
        {"affinity": WITH_TAGS, "metadata": {"affinity": WITH_TAGS}},
        "metadata.affinity",
        ("affinity is given too; keep one of them"),
    ),
    ({"placement_rules": "x"}, "placement_rules", "rules must be a list, not a string"),
    (
        {"placement_rules": [{"any_of": [RULE, {**RULE, "tags": {}}]}]},
        "placement_rules[0].any_of[1].tags",
        ("must be an object with at least one key and at most 32 tags"),
    ),
    ({"reason": "because"}, "reason", REASONS),
    ({"reason": "fork"}, "reason", REASONS),
    ({"reason": 1}, "reason", REASONS),
)


def problems(body: object) -> list[tuple[str, str]]:
    with pytest.raises(InvalidRequest) as refused:
        parse_placement_request(body)
    return [(item["field"], item["message"]) for item in refused.value.extra["errors"]]


@pytest.mark.parametrize(("wrong", "field", "message"), TABLE, ids=[f"{at} {row[1]}" for at, row in enumerate(TABLE)])
def test_violation_names_its_field(wrong: Mapping[str, Any], field: str, message: str) -> None:
    assert problems({**BASE, **wrong}) == [(field, message)]


def test_detail_has_field_and_message_of_each_problem() -> None:
    with pytest.raises(InvalidRequest) as refused:
        parse_placement_request({"cpus": 0, "memory_mb": "1"})

    assert refused.value.detail == "cpus: 0 is below 1, the minimum; memory_mb: must be a whole number, not a string"


def test_invalid_uuid_is_reported() -> None:
    with pytest.raises(ValidationError) as refused:
        TypeAdapter(UUID).validate_python("x")

    assert [item["message"] for item in problems_of(refused.value)] == ["is not a uuid"]


def test_stored_fork_request_is_accepted() -> None:
    assert parse_stored_request({**BASE, "reason": "fork"}).reason is Reason.FORK


def test_all_problems_of_one_body_are_reported_together() -> None:
    body = {
        "cpus": 0,
        "disk_gb": -1,
        "tags": {"": "x", "a=b": ""},
        "affinity": {"db": True, "web": None},
        "metadata": [],
        "placement": {"node": "-", "labels": {"bad key": "x", "k": "bad value"}},
        "placement_rules": [{}, {**RULE, "operator": "is", "within": ""}],
        "arch": "vax",
        "region": "-",
        "strategy": "?",
        "gpu_profile": "half",
        "bogus": 1,
    }

    fields = [field for field, _ in problems(body)]

    assert sorted(fields) == sorted(
        [
            *("cpus", "memory_mb", "disk_gb", 'tags[""]', "tags[a=b]", "affinity.db", "affinity.web", "metadata"),
            *("placement.node", "placement.labels[bad key]", "placement.labels[k]"),
            *("placement_rules[0]", "placement_rules[0]", "placement_rules[0]"),
            *("placement_rules[1].operator", "placement_rules[1].within"),
            *("arch", "region", "strategy", "gpu_profile", "bogus"),
        ]
    )


@pytest.mark.parametrize("body", [None, 1, "x", [], True])
def test_non_object_body_is_refused(body: object) -> None:
    ((field, message),) = problems(body)

    assert (field, message.split(",")[0]) == ("body", "must be an object")


def test_misplaced_text_is_not_echoed() -> None:
    (problem,) = problems({**BASE, "cpus": "a secret"})

    assert "secret" not in problem[1]


def test_field_is_named_as_it_is_written() -> None:
    assert field_of(("placement", "node")) == "placement.node"
    assert field_of(("destinations", 3)) == "destinations[3]"
    assert field_of(("placement_rules", "[0].any_of[1].tags")) == "placement_rules[0].any_of[1].tags"
    assert field_of(()) == ""


def test_values_are_normalised() -> None:
    request = InstanceRequest.model_validate(
        {**BASE, "arch": " X86_64", "gpus": 1, "gpu_kind": " A100 ", "gpu_profile": "1G.10GB+ME ", "tags": [" a "]}
    )

    assert (request.arch, request.gpu_kind, request.gpu_profile) == ("amd64", "A100", "1g.10gb+me")
    assert request.tags == {"a": ""}


@pytest.mark.parametrize("nothing", [{"arch": ""}, {"region": ""}, {"gpu_profile": ""}, {"strategy": ""}])
def test_empty_string_sets_no_constraint(nothing: Mapping[str, str]) -> None:
    assert InstanceRequest.model_validate({**BASE, **nothing}) == InstanceRequest.model_validate(BASE)


def test_gpu_kind_without_gpus_is_ignored() -> None:
    assert InstanceRequest.model_validate({**BASE, "gpu_kind": "h100"}).gpus == 0


def test_placement_host_is_stored_as_node():
    request = InstanceRequest.model_validate({**BASE, "placement": {"host": "build-3"}})

    assert request.model_dump(exclude_defaults=True)["placement"] == {"node": "build-3"}
    assert problems({**BASE, "placement": {"host": "a", "node": "b"}}) == [
        ("placement", "host is another name for node; give only one of them")
    ]


def test_metadata_is_limited_in_new_requests_only():
    largest = "é" * ((64 * 1024 - len('{"k":""}')) // 2)
    too_large = {**BASE, "metadata": {"k": largest + "x"}}

    InstanceRequest.model_validate({**BASE, "metadata": {"k": largest}})
    with pytest.raises(ValidationError, match="is 65537 bytes"):
        InstanceRequest.model_validate(too_large)
    for read in (parse_stored_request, parse_placement_request, PlacementRequest.model_validate):
        assert read(too_large).metadata == too_large["metadata"]


MANY: Final = {f"x{number}": [] for number in range(2000)}


@pytest.mark.parametrize("wrong", [MANY, [MANY] * 1000, [1] * 2000, {"labels": MANY}])
@pytest.mark.parametrize("model", [PlacementRequest, NodeChange, SampleBody])
def test_validation_stops_early_in_every_field(model, wrong):
    for field in model.model_fields:
        with pytest.raises(ValidationError) as refused:
            model.model_validate({**MANY, field: wrong})

        assert refused.value.error_count() <= PROBLEMS_MAX + 10, field


def test_known_fields_are_checked_after_many_unknown_ones():
    fields = [field for field, _ in problems({**MANY, **BASE, "cpus": 0})]

    assert fields == ["cpus", "x0", "x1", "x2", "x3", "x4"]

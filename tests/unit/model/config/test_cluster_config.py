"""Cluster-wide keys: types, bounds and error messages."""

from __future__ import annotations

from dataclasses import fields
from decimal import Decimal
from types import GenericAlias
from typing import get_origin

import pytest

from fleet.config import ConfigError
from fleet.model.config.cluster_config import ClusterConfig, cluster_key, parse_cluster_value
from fleet.model.config.config_value import format_value
from fleet.model.config.machine_config import ApiKeys, NodeKeys, ProcessKeys


def refusal(key: str, text: str) -> str:
    with pytest.raises(ConfigError) as caught:
        parse_cluster_value(key, text)
    assert len(caught.value.problems) == 1
    return str(caught.value)


@pytest.mark.parametrize("table", [ClusterConfig, NodeKeys, ProcessKeys, ApiKeys])
def test_each_default_has_type_of_its_field(table):
    for item in fields(table):
        expected = get_origin(item.type) if isinstance(item.type, GenericAlias) else item.type
        assert isinstance(getattr(table(), item.name), expected), item.name


@pytest.mark.parametrize("name", ["CLEANER_DELAY", "SHAKENFIST_CLEANER_DELAY"])
def test_cleaner_delay_is_alias(name):
    assert cluster_key(name).name == "CLEANER_DELAY_SECONDS"
    assert ClusterConfig.from_mapping({name: 60}).cleaner_delay_seconds == 60


def test_config_round_trips_through_text() -> None:
    config = ClusterConfig(cpu_overcommit_ratio=None, auto_spawn=True, scheduler_target_load=Decimal("-0.125"))

    assert ClusterConfig.from_mapping(config.to_mapping()) == config


@pytest.mark.parametrize(
    ("key", "text", "value"),
    [
        ("CPU_OVERCOMMIT_RATIO", "2.125", Decimal("2.125")),
        ("CPU_OVERCOMMIT_RATIO", "unlimited", None),
        ("CPU_OVERCOMMIT_RATIO", "1.5000", Decimal("1.5")),
        ("SHAKENFIST_RAM_OVERCOMMIT_RATIO", "1", Decimal(1)),
        ("SCHEDULER_TARGET_LOAD", "0", Decimal(0)),
        ("SCHEDULER_TARGET_LOAD", "-1", Decimal(-1)),
        ("ADMIT_UNSIZED_NODES", "False", False),
        ("ADMIT_UNSIZED_NODES", "YES", True),
        ("CLAIM_ENFORCEMENT", "Hard", "hard"),
        ("INSTANCE_OVERHEAD_MB", " 64 ", 64),
        ("PLACEMENT_STRATEGY", "spread-3", "spread-3"),
    ],
)
def test_valid_value_is_converted_to_its_type(key: str, text: str, value: object) -> None:
    parsed = parse_cluster_value(key, text)

    assert parsed == value
    assert type(parsed) is type(value)


@pytest.mark.parametrize("text", ["NaN", "inf", "-inf", "1e400", "1E2", "true", "", "0x10", "1_000", "١", "0", "-1"])
@pytest.mark.parametrize("key", ["CPU_OVERCOMMIT_RATIO", "RAM_OVERCOMMIT_RATIO", "DISK_OVERCOMMIT_RATIO"])
def test_ratio_must_be_positive_decimal(key: str, text: str) -> None:
    sentence = refusal(key, text)

    assert key in sentence
    assert repr(text) in sentence
    assert "a decimal number above 0" in sentence


@pytest.mark.parametrize(
    ("key", "text", "accepted"),
    [
        ("RAM_OVERCOMMIT_RATIO", "1.0001", "at most 3 decimal places"),
        ("RAM_OVERCOMMIT_RATIO", "unlimited", "a decimal number"),
        ("INSTANCE_OVERHEAD_MB", "1.5", "a whole number from 0"),
        ("INSTANCE_OVERHEAD_MB", "9" * 400, "a whole number from 0"),
        ("SCHEDULER_DEMAND_DECAY_SECONDS", "0", "a whole number from 1"),
        ("NODE_METRICS_MAX_AGE_SECONDS", "901", "a whole number from 1 to 900"),
        ("SLEEPY_OVERCOMMIT_FACTOR", "0.9", "from 1"),
        ("ADMIT_UNSIZED_NODES", "maybe", "yes, no, true, false, 1 or 0"),
        ("AFFINITY_MATCHING", "strict", "enforced, preferred"),
        ("PLACEMENT_STRATEGY", "Load Aware", "lower-case"),
    ],
)
def test_invalid_value_error_lists_accepted_values(key: str, text: str, accepted: str) -> None:
    sentence = refusal(key, text)

    assert sentence.startswith(f"{key}: ")
    assert accepted in sentence
    assert len(sentence) < 400


def test_node_local_key_is_refused_saying_where_it_belongs() -> None:
    assert "that node's /etc/sf/config" in refusal("NODE_RAM_RESERVATION_GB", "4")
    assert "control host's /etc/sf/config only" in refusal("SPAWN_COMMAND", "/bin/true")
    assert "belongs to a process" in refusal("DATABASE_URL", "sqlite:///x")


def test_unknown_key_names_nearest() -> None:
    assert "did you mean CPU_OVERCOMMIT_RATIO?" in refusal("CPU_OVERCOMIT_RATIO", "3")


def test_view_may_hold_json_values_and_reservations() -> None:
    config = ClusterConfig.from_mapping(
        {
            "CPU_OVERCOMMIT_RATIO": 3.0,
            "RAM_OVERCOMMIT_RATIO": 1.15,
            "RECONCILE_INTERVAL_SECONDS": 60.0,
            "AUTO_SPAWN": True,
            "NODE_RAM_RESERVATION_GB": 4,
            "NODE_CPU_RESERVATION_THREADS": "1",
        }
    )

    assert config.cpu_overcommit_ratio == Decimal(3)
    assert config.ram_overcommit_ratio == Decimal("1.15")
    assert config.reconcile_interval_seconds == 60
    assert config.auto_spawn is True
    assert config.node_ram_reservation_gb == Decimal(4)
    assert config.node_cpu_reservation_threads == 1


@pytest.mark.parametrize("value", [float("nan"), float("inf"), 1e300, True, None, [3], Decimal("1E+400")])
def test_view_ratio_must_be_number_in_range(value: object) -> None:
    with pytest.raises(ConfigError, match="RAM_OVERCOMMIT_RATIO"):
        ClusterConfig.from_mapping({"RAM_OVERCOMMIT_RATIO": value})


def test_all_problems_of_mapping_are_reported_together() -> None:
    with pytest.raises(ConfigError) as caught:
        ClusterConfig.from_mapping({"RAM_OVERCOMMIT_RATIO": "0", "AUTO_SPAWN": "2", "NO_SUCH": "1"})

    assert [problem.key for problem in caught.value.problems] == ["RAM_OVERCOMMIT_RATIO", "AUTO_SPAWN", "NO_SUCH"]
    assert [error["field"] for error in caught.value.extra["errors"]] == [p.key for p in caught.value.problems]


def test_older_reader_can_skip_unknown_keys() -> None:
    assert ClusterConfig.from_mapping({"FROM_THE_FUTURE": "1"}, ignore_unknown=True) == ClusterConfig()


def test_values_are_formatted_as_they_are_typed() -> None:
    assert [format_value(value) for value in (None, True, Decimal("0.10"), 5, "hard")] == [
        "unlimited",
        "true",
        "0.10",
        "5",
        "hard",
    ]


def test_sleepy_factor_has_an_alias() -> None:
    assert cluster_key("sleepy_vm_overcommit_factor").name == "SLEEPY_OVERCOMMIT_FACTOR"
    assert ClusterConfig.from_mapping({"SLEEPY_VM_OVERCOMMIT_FACTOR": "4"}).sleepy_overcommit_factor == 4


@pytest.mark.parametrize(
    ("name", "of_cluster", "of_document"),
    [
        ("RAM_OVERCOMMIT_RATIO", "1.0", "3.0"),
        ("ENFORCE_NEIGHBOUR_RULES", "true", "false"),
        ("DEFAULT_RESTART", "on-failure", "no"),
        ("SHOW_NODES_TO_TENANTS", "false", "true"),
        ("CPU_MODEL", "common", "host-model"),
    ],
)
def test_cluster_has_the_safe_default_and_a_document_that_of_the_specification(name, of_cluster, of_document):
    exported = ClusterConfig().to_mapping()

    assert exported[name] == of_cluster
    assert ClusterConfig.from_document({}).to_mapping()[name] == of_document
    assert ClusterConfig.from_document(exported) == ClusterConfig()
    assert ClusterConfig.from_document({f"SHAKENFIST_{name}": of_cluster}).to_mapping()[name] == of_cluster


@pytest.mark.parametrize("key", ["CONFIRM_DATA_LOSS", "INCREMENTAL_SNAPSHOTS", "STRICT_NAMES", "unique_names"])
def test_removed_switch_cannot_be_set_but_old_documents_load(key: str) -> None:
    assert "no longer exists, because" in refusal(key, "true")
    assert ClusterConfig.from_mapping({key.upper(): "false"}) == ClusterConfig()

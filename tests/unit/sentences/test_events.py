"""Every event has a sentence, whichever of its fields are hidden."""

import re
from typing import Any

import pytest

from fleet.sentences import of_cluster, of_instances, of_nodes, of_scheduling
from fleet.sentences.events import SENTENCES, is_routine, sentence_of
from tests.support.api.event_page import KNOWN, WAIVED

DROPPED = "schedule at stage scheduling_state"
HIDDEN = {"dropped": {}, "dropped_total": 2, "dropped_by_reason": {"cordoned": 2}}
NO_ROOM = "schedule failed, insufficient resources"


def test_every_documented_event_has_one_sentence() -> None:
    tables = (of_cluster, of_instances, of_nodes, of_scheduling)

    assert {message.text for message in KNOWN} <= SENTENCES.keys(), "add it to a table in src/fleet/sentences"
    assert sum(len(table.SENTENCES) for table in tables) == len(SENTENCES)


def test_every_event_is_a_sentence_although_its_fields_are_hidden() -> None:
    events: list[tuple[str, dict[str, Any]]] = [(message, {}) for message in SENTENCES]
    events += [(message.text, dict.fromkeys(message.keys)) for message in KNOWN]

    for message, payload in events:
        text = sentence_of(message, payload)
        assert text != message
        assert not re.search(r"None|[][{}]|  |[ :]$", text), text


@pytest.mark.parametrize(
    ("message", "payload", "expected"),
    [
        (WAIVED, {"node": "host-a"}, "All nodes that fit are busy; host-a was chosen anyway"),
        (
            DROPPED,
            {"dropped": {"hv1": {"reason": "cordoned"}}},
            "Ruled out: hv1, because an operator cordoned the node",
        ),
        ("schedule at stage is_hypervisor", {"dropped": {}}, "No remaining node lacks a hypervisor"),
        (DROPPED, HIDDEN, "Ruled out: 2 nodes, because an operator cordoned the node"),
        (
            "instance placed",
            {"node": "hv1", "cpus": 1, "memory_mb": 1536, "disk_gb": 0},
            "The instance was placed on hv1 with 1 vCPU and 1.5 GiB of memory",
        ),
        (
            "instance updated",
            {"changed": ["tags", "user_data"], "before": {"tags": {}}, "after": {"tags": {"role": "db", "new": ""}}},
            "The instance was changed: tags from none to role=db, new; user data",
        ),
        (
            NO_ROOM,
            {"reason": "migrate", "message": "0 of 2 nodes fit: 2 sufficient_idle_memory"},
            "No node had room for the migration: no node fits: 2 are short of memory",
        ),
        (NO_ROOM, {"message": "out_of_capacity"}, "No node had room"),
        ("task started", {"kind": "make_room", "moves": 1}, "The task to make room began with 1 move"),
        ("a message of a later release", {}, "a message of a later release"),
        ("disks repaired", {"disks": 3}, "disks repaired"),
    ],
)
def test_wording(message: str, payload: dict[str, Any], expected: str) -> None:
    assert sentence_of(message, payload) == expected


def test_routine_events_are_those_that_tell_nothing_new() -> None:
    assert is_routine("info", "usage", {})
    assert is_routine("info", DROPPED, {"dropped": {}})
    assert not is_routine("info", DROPPED, HIDDEN)
    assert not is_routine("warning", "instance placement denied", {})

"""The API stores a sample whose hardware is invalid, but none of that hardware."""

import json

import pytest

from fleet.ledger.nodes import node_names, node_registry
from fleet.ledger.nodes.node_registry import NodeIn
from fleet.model.access.actor import FLEET
from fleet.model.nodes.sample import hardware_problems
from fleet.services.base.calls import NodeScope
from fleet.services.inventory import sample_calls

DEVICE = ["0000:3b:00.0", "144d:a808"]
CELL = {"number": 0, "memory_mb": 1024, "cores": [[1, 9]], "pools": [[2, 8]], "groups": [["nvme", [DEVICE]]]}
INVALID = [
    *({"number": number} for number in (-1, 64, "first")),
    *({"memory_mb": amount} for amount in (-1, 2**70)),
    *({"cores": cores} for cores in ([[]], [[9, 1]], [[1], [1]], [[1], [2, 3]], [[-1]], [list(range(9))], 7)),
    *({"pools": pools} for pools in ([[4, 1]], [[2, 1], [2, 1]], [[2, -1]], [[1024, 2**60]])),
    *({"groups": [[name, [DEVICE]]]} for name in ("", "NVMe", "dedicated-cpus", "huge-pages-mb:x", "n" * 64)),
    *({"groups": [["nvme", devices]]} for devices in ([], [DEVICE, DEVICE], [["a,b", DEVICE[1]]], [[DEVICE[0], "@"]])),
]


@pytest.fixture
def publish(db):
    node_registry.register(db, NodeIn(name="n1", declared={"backend": "simulated"}), by=FLEET)

    def send(cells, problems=()):
        sample = {"node_name": "n1", "metrics": {"memory_max": 4096}, "hardware": {"cells": cells}}
        report = {"sample": sample, "guest_memory": {}, "hardware_problems": problems}
        body = json.dumps({"reports": {node_names.ids(db)["n1"]: report}, "follows_pace": False})
        arguments = sample_calls.publish.arguments.model_validate_json(body)
        NodeScope(db).call(sample_calls.publish, **dict(arguments))
        return node_registry.get(db, "n1")

    return send


def test_invalid_offer_is_dropped_with_a_reason(publish):
    empty_cell = {"number": 0, "memory_mb": 1}
    for cells in ([CELL, empty_cell], *([CELL | fields] for fields in INVALID)):
        assert publish([CELL]).supplies

        node = publish(cells)

        assert not node.supplies, cells
        assert hardware_problems(node.metrics) or "hardware" in node.failed, cells


def test_problems_are_shortened_and_printable(publish):
    problems = hardware_problems(publish([CELL], 100 * [1000 * "\x1b"]).metrics)
    assert len(problems) == sample_calls.PROBLEMS_MAX + 1
    assert problems[0] == "?" * sample_calls.PROBLEM_CHARACTERS_MAX

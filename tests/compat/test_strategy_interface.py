"""Strategies that were written for releases 3580f2e and 5c5a996 still import and work."""

import hashlib
import importlib
import runpy
from pathlib import Path

import numpy as np
import pytest

from fleet.model.request import parse_placement_request
from fleet.placement.ask import Ask
from fleet.placement.cluster_view import ClusterView
from fleet.placement.frame import charged, row
from fleet.placement.stage import NamedStrategy
from tests.documents import a_document, a_node, a_request

EXAMPLE = Path(__file__).with_name("strategy_by_rack.py")  # as both releases shipped it
EXAMPLE_SHA256 = "72345857322636106fcb0010b39dac8aaca57c0523b1bcefd5c90dec151cf8a3"
NAMES = {
    "ask": "Ask MOVES PlacementQuery",
    "columns": "UNKNOWN UNLIMITED Ints Mask Indexes Floats shown shown_milli",
    "draws": "SEED_MAX name_hash uniforms natural_log shuffle_keys shuffle",
    "fractions": "LAST Fractions keys roomy",
    "frame": "NO_VALUE Frame Roster Traits Sample Coded FleetColumns NodeIndex NodeAttributes SampleColumns",
    "gpus": "GpuTable",
    "instances": "InstanceRecord InstanceGroup InstanceIndex",
    "ranking": "ranking by_name best_first",
    "stage": "Figures Ordering Strategy",
}


@pytest.fixture
def frame():
    document = a_document(
        a_node(name="a", labels={"rack": "r1"}, limit_instances=5, gpu_count=1),
        a_node(name="b", sleepy_pool=True, memory_reserved_mb=None),
        a_node(name="c", labels={"rack": "r2"}, used_memory_mb=1024),
        instances=[{"uuid": "i1", "node": "a", "tags": {"role": "db"}}],
    )
    return ClusterView.from_json(document).frame


def test_example_is_unchanged_and_ranks_by_rack(frame):
    strategy = NamedStrategy("by-rack", runpy.run_path(str(EXAMPLE))["STRATEGY"], "")

    ordering = strategy.order(Ask.of(parse_placement_request(a_request()), frame), frame, np.arange(3), 0)

    assert hashlib.sha256(EXAMPLE.read_bytes()).hexdigest() == EXAMPLE_SHA256
    assert ordering.ranked.tolist() == [2, 0, 1]
    assert ordering.note(0) == "rack r2 with 1024 MiB committed"


@pytest.mark.parametrize("module", NAMES)
def test_names_can_be_imported(module):
    assert set(NAMES[module].split()) <= set(dir(importlib.import_module(f"fleet.placement.{module}")))


def test_columns_keep_their_earlier_names(frame):
    headroom = (frame.room_cpus, frame.room_memory, frame.room_disk, frame.room_instances, frame.room("memory_mb"))

    assert [column[0] for column in headroom] == [40, 188416, 960, 4, 55904]
    assert charged(frame.sample.column("memory_total_instance_actual"), row(frame.used, 1))[2] == 4096
    assert frame.roster.sleepy_pool.tolist() == [False, True, False]
    assert frame.roster.traits[0].labels == {"rack": "r1"}
    assert frame.sample.reserved_from_fallback.tolist() == [False, True, False]
    assert frame.sample.measured(0, 14).memory_max == 65536
    assert list(frame.gpus.inventories()) == [0]
    assert [one.uuid for one in frame.instances.tagged("", "role")] == ["i1"]

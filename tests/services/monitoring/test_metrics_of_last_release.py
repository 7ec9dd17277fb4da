"""For a ledger with unusual nodes, each series of release 0.5.0 keeps its labels and its value."""

import json
import re
from pathlib import Path

import pytest

from fleet.ledger.db.database import Database
from fleet.ledger.nodes import gauge_columns, samples
from fleet.model.access.actor import FLEET
from fleet.model.capacity.resources import POOL_PREFIX
from fleet.model.nodes import pressure
from fleet.model.nodes.load import NodeLoad
from fleet.services.monitoring.metrics import Gauges
from tests.support.ledger import fleet_setup

RELEASED = Path(__file__).with_name("series_of_last_release.txt")
MEMORY = {"memory_max": 900, "memory_swap_mb": 7, "memory_ksm_saved_mb": 11.5, "memory_huge_pages_mb": 64}
LOAD = {**dict.fromkeys(NodeLoad._fields, 0.25), **dict.fromkeys(pressure.FLAGS.values(), True)}
SAMPLES = {
    "loaded": {**MEMORY, **LOAD, "memory_reserved_mb": 3, "certificate_expiry": 2_000_000_000},
    "mistyped": dict(zip(NodeLoad._fields, ["1", True, -1, 2**70, [1], {"a": 1}, None], strict=False)),
    "large": {**LOAD, "note": "é,]" * 16_000},
    "missing": LOAD,
    "offline": {"storage_offline": "it hangs", "storage_pools": {"bulk": {"offline": "it hangs"}}},
    "shared": {},
}
NEW_SAMPLE = "UPDATE node_metrics SET metrics = :sample, updated_at = {now} WHERE node_id = :id"
CHANGES = {
    "loaded": [
        "UPDATE scheduler_node_capacity SET used_memory_mb = 2000, sleepy_memory_mb = 1500 WHERE node_id = :id",
        "UPDATE scheduler_node_capacity SET limit_cpus = NULL, expected_demand = 1.2 WHERE node_id = :id",
        "UPDATE nodes SET ranks_last_until = {now} * 2, worker = JSON_OBJECT('emulated', TRUE) WHERE id = :id",
    ],
    "mistyped": ["UPDATE nodes SET state = 'error', domain_differences = JSON_OBJECT('a', 'b') WHERE id = :id"],
    "missing": ["UPDATE nodes SET state = 'missing' WHERE id = :id"],
    "offline": [
        "UPDATE node_metrics SET disk_total_gb = NULL, memory_available = NULL WHERE node_id = :id",
        "INSERT INTO node_resources (node_id, name, part, used, updated_at) VALUES (:id, :pool, '', 5, 0)",
    ],
    "shared": [
        "UPDATE scheduler_node_capacity SET storage = 'nfs', cpu_load_1 = NULL WHERE node_id = :id",
        "INSERT INTO storages (name, used_disk_gb, updated_at) VALUES ('nfs', 77, 0)",
    ],
}


def series(text: bytes) -> list[str]:
    """Ages grow between two scrapes, so only their names count."""
    lines = (line for line in text.decode().splitlines() if not line.startswith("#"))
    return sorted(line.split()[0] if re.match(r"\w+_age_seconds", line) else line for line in lines)


def scrape_of_unusual_nodes(db: Database, monkeypatch: pytest.MonkeyPatch) -> list[str]:
    monkeypatch.setattr(gauge_columns, "IDS_PER_PAGE", 4)
    fleet_setup.register(db, "unsized")
    fleet_setup.node(db, "removed", cpus=1)
    ids = {name: fleet_setup.node(db, name, cpus=8, memory_mb=1000) for name in SAMPLES}
    fleet_setup.register(db, "alone-on-its-page")
    gauges = Gauges(db)
    gauges.exposition()  # nothing of this scrape may show in the next
    samples.remove_node(db, "removed", by=FLEET)
    for name, node_id in ids.items():
        for statement in (NEW_SAMPLE, *CHANGES.get(name, ())):
            fleet_setup.execute(db, statement, id=node_id, sample=json.dumps(SAMPLES[name]), pool=f"{POOL_PREFIX}bulk")
    return series(b"".join(gauges.exposition()))


def test_series_are_those_of_the_last_release(db: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    assert scrape_of_unusual_nodes(db, monkeypatch) == RELEASED.read_text().splitlines()

"""Vectors overruled by design decisions. Each test checks the decision instead."""

from __future__ import annotations

import re
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest

import fleet
from fleet.model.capacity import capacity
from tests.unit.placement.decisions import decision_on
from tests.unit.placement.hosts import a_host

pytestmark = pytest.mark.vectors

GIB = 2**30
PRODUCT = Path(fleet.__file__).parent


def disk_limit(total: int, reservation: int, ratio: str, foreign: int = 0) -> int:
    return capacity.limit_disk_gb(total, Decimal(reservation), foreign, Decimal(ratio))


def test_shakenfist_v4_decided_disk_limit_uses_total_not_free() -> None:
    """100 GB used and 748 free give the document's 828, but computed as 848 total minus the reserve."""
    free = 803_469_852_672 // GIB

    assert disk_limit(100 + free, 20, "1.0") == 828
    # Foreign disk use is subtracted once.
    assert disk_limit(100 + free, 20, "1.0", foreign=40) == 788


@pytest.mark.parametrize(
    ("reservation", "ratio", "limit"), [(2, "4.0", 432), (20, "1", 90), (20, "5", 450), (20, "100", 9000)]
)
def test_shakenfist_v5_decided_overcommit_applies_to_whole_disk(reservation: int, ratio: str, limit: int) -> None:
    """A limit that moved with every write to the disk would drift away from the ledger."""
    assert disk_limit(110, reservation, ratio) == limit


def test_atlas_v7_decided_pool_without_fresh_sample_is_not_full() -> None:
    decision = decision_on(a_host("h1", sample_age_seconds=121))

    assert (decision.code, decision.stage, decision.transient) == ("no_schedulable_nodes", "node_state", False)


def source_of_placing() -> str:
    """All source except migrations, which use a named lock because no row exists yet."""
    modules = [path for path in sorted(PRODUCT.rglob("*.py")) if path.name != "migrate.py"]
    return "\n".join(path.read_text() for path in modules)


def test_atlas_v21_decided_row_locks_replace_named_locks() -> None:
    """A named lock belongs to a session and survives its transaction: a pooled connection would carry it along."""
    assert re.findall(r"\b(?:GET|RELEASE|IS_FREE)_LOCK\b", source_of_placing(), re.IGNORECASE) == []


def test_atlas_v23_decided_full_result_is_not_cached() -> None:
    """The document caches capacity refusals, but the next release of capacity would make that cache stale."""
    full: Any = a_host("h1", used_memory_mb=4096)
    large: dict[str, Any] = {"cpus": 1, "memory_mb": 2048, "disk_gb": 10}
    refused = decision_on(full, **large)
    freed = decision_on(a_host("h1", used_memory_mb=2048), **large)

    assert (refused.code, refused.transient, freed.ranked) == ("out_of_capacity", True, ("h1",))
    assert re.findall(r"full_mark|marked_full|mark_full", source_of_placing()) == []

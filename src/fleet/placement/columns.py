"""The columns of a cluster view, and the conversion of published figures to them.

All columns are int64. A missing figure is `UNKNOWN`, which never counts as zero or as free capacity. Both sentinels
are far from any amount, and a sentinel plus an amount fits 64 bits. `LEDGER` has the columns that change often, in
the order of a `CounterRow`. Stored decisions refer to columns by position, so add new ones at the end.
"""

from collections.abc import Collection, Mapping, Sequence
from decimal import ROUND_CEILING, ROUND_FLOOR, ROUND_HALF_UP, Decimal, InvalidOperation
from typing import Any, Final, NamedTuple, TypeAlias

import numpy as np
from numpy.typing import NDArray

from fleet.model.nodes.figures import FIGURE_MAX
from fleet.model.nodes.node import NodeRecord, NodeState, Scheduling
from fleet.model.nodes.sample import SPINDLES_BUSY

Ints: TypeAlias = NDArray[np.int64]
Mask: TypeAlias = NDArray[np.bool_]
Indexes: TypeAlias = NDArray[np.intp]
Floats: TypeAlias = NDArray[np.float64]

UNKNOWN: Final = -(2**61)
UNLIMITED: Final = 2**61
COLUMN_MAX: Final = FIGURE_MAX * 2**10
"""Largest amount in a column: a figure under the largest ratio. In thousandths, and summed, it stays inside 64 bits."""
CPU_FIGURE_MAX: Final = 2**31

LEDGER: Final = (
    "limit_cpus",
    "limit_memory_mb",
    "limit_disk_gb",
    "limit_instances",
    "used_cpus",
    "used_memory_mb",
    "used_disk_gb",
    "used_instances",
    "expected_demand",
    "pending_memory_mb",
    "pending_disk_gb",
    "cpu_load_1",
    "cpu_schedulable",
    "state",
    "scheduling",
    "sample_at_us",
    "counted",
    "row_present",
    "sleepy_memory_mb",
)
LIMIT_NAMES: Final = LEDGER[0:4]
USED_NAMES: Final = LEDGER[4:8]

SAMPLE: Final = (
    "cpu_threads",
    "cpu_max",
    "cpu_max_per_instance",
    "cpu_total_instance_vcpus",
    "cpu_foreign_vcpus",
    "memory_max",
    "memory_available",
    "memory_reserved_mb",
    "memory_total_instance_actual",
    "memory_foreign_mb",
    "disk_total_gb",
    "disk_free_gb",
    "disk_reservation_gb",
    "disk_foreign_gb",
    "disk_busy_ms_per_second",
    "queue_waiting",
    "is_hypervisor",
    "max_instances",
    "cpu_schedulable_published",
    "blobs_free_gb",
    "blobs_reservation_gb",
)
DERIVED: Final = frozenset({"is_hypervisor", "max_instances", "cpu_schedulable_published"})  # not numeric metrics
LEDGER_AT: Final[Mapping[str, int]] = {name: at for at, name in enumerate(LEDGER)}
SAMPLE_AT: Final[Mapping[str, int]] = {name: at for at, name in enumerate(SAMPLE)}

MILLI: Final = {
    "expected_demand",
    "cpu_load_1",
    "disk_reservation_gb",
    "disk_busy_ms_per_second",
    "blobs_reservation_gb",
}
"""Columns in thousandths."""

# Use and reservations are rounded up, everything else down, so rounding never adds capacity.
_ROUND_UP: Final = {
    "cpu_total_instance_vcpus",
    "cpu_foreign_vcpus",
    "memory_reserved_mb",
    "memory_total_instance_actual",
    "memory_foreign_mb",
    "disk_foreign_gb",
    "queue_waiting",
}

# A state from a newer version becomes UNKNOWN, which is never a candidate.
STATES: Final = tuple(str(state) for state in NodeState)
SCHEDULINGS: Final = tuple(str(intent) for intent in Scheduling)
_STATE_CODES: Final = {name: code for code, name in enumerate(STATES)}
_SCHEDULING_CODES: Final = {name: code for code, name in enumerate(SCHEDULINGS)}
ACTIVE: Final = _STATE_CODES["active"]
ENABLED: Final = _SCHEDULING_CODES["enabled"]
CORDONED: Final = _SCHEDULING_CODES["cordoned"]

CounterRow: TypeAlias = Sequence[Any]
"""A database row: the node id, then the columns of `LEDGER` without `row_present`."""


def figure_max(name: str) -> int:
    return CPU_FIGURE_MAX if name.startswith("cpu_") or name in {"limit_cpus", "used_cpus"} else COLUMN_MAX


def figure(name: str, value: object) -> int:
    """Return the column value of a published figure; UNKNOWN unless it is a number within the bounds."""
    if value is None or isinstance(value, bool):
        return UNKNOWN
    if isinstance(value, int):
        whole = value * 1000 if name in MILLI else value
        return whole if 0 <= value <= figure_max(name) else UNKNOWN
    try:
        number = value if isinstance(value, Decimal) else Decimal(str(value).strip())
    except InvalidOperation:
        return UNKNOWN
    if not number.is_finite() or not 0 <= number <= figure_max(name):
        return UNKNOWN
    if name in MILLI:
        return int((number * 1000).to_integral_value(ROUND_HALF_UP))
    return int(number.to_integral_value(ROUND_CEILING if name in _ROUND_UP else ROUND_FLOOR))


def limit(value: int | None) -> int:
    return UNLIMITED if value is None else int(value)


def _milli(value: Any) -> int:
    """Convert a database value, which has at most three decimal places. Faster than `figure`."""
    if value is None:
        return UNKNOWN
    return round(value * 1000) if isinstance(value, float) else int(value * 1000)


def counter_row(row: CounterRow) -> list[int]:
    """Return the ledger columns of one database row: the hot path of a refresh."""
    return [
        UNLIMITED if row[1] is None else row[1],
        UNLIMITED if row[2] is None else row[2],
        UNLIMITED if row[3] is None else row[3],
        UNLIMITED if row[4] is None else row[4],
        row[5],
        row[6],
        row[7],
        row[8],
        _milli(row[9] or 0),
        row[10] or 0,
        row[11] or 0,
        _milli(row[12]),
        UNKNOWN if row[13] is None else row[13],
        _STATE_CODES.get(row[14], UNKNOWN),
        _SCHEDULING_CODES.get(row[15], UNKNOWN),
        UNKNOWN if row[16] is None else row[16],
        1 if row[17] else 0,
        1,
        row[18] or 0,
    ]


def sample_row(metrics: Mapping[str, Any], max_instances: int | None) -> list[int]:
    row = {name: figure(name, metrics.get(name)) for name in SAMPLE}
    spindles = figure("disk_busy_ms_per_second", metrics.get(SPINDLES_BUSY))
    if spindles != UNKNOWN:
        row["disk_busy_ms_per_second"] = spindles
    hypervisor = metrics.get("is_hypervisor")
    row["is_hypervisor"] = int(bool(hypervisor)) if isinstance(hypervisor, int) else UNKNOWN
    row["max_instances"] = limit(max_instances)
    row["cpu_schedulable_published"] = int(figure("cpu_schedulable", metrics.get("cpu_schedulable")) != UNKNOWN)
    if metrics.get("blobs_share_instances_disk") is True:
        row["blobs_free_gb"] = UNLIMITED
    return list(row.values())


class StorageUse(NamedTuple):
    """The counters of a shared storage. Each of its nodes has them in the ledger columns of these names."""

    used_disk_gb: int
    pending_disk_gb: int


class LocalCharge(NamedTuple):
    """A charge on node `at` that the cluster view has not read from the ledger yet."""

    at: int
    cpus: int
    memory_mb: int
    disk_gb: int
    instances: int
    demand_milli: int
    sleepy_memory_mb: int

    def add_to(self, ledger: Ints) -> None:
        """Change the node's columns as admission changes its row."""
        ledger[_TAKEN_FROM, self.at] += (*self[1:], self.memory_mb, self.disk_gb)


_TAKEN_NAMES: Final = (*USED_NAMES, "expected_demand", "sleepy_memory_mb", "pending_memory_mb", "pending_disk_gb")
_TAKEN_FROM: Final = np.array([LEDGER_AT[name] for name in _TAKEN_NAMES])


def ledger_row(record: NodeRecord) -> list[int]:
    """Return the ledger columns of a node. Without a capacity row, its limits and use are unknown."""
    counters = [UNKNOWN] * 8 + [0, 0, 0]
    if capacity := record.capacity:
        counters = [*map(limit, capacity.limits.as_dict().values()), *capacity.used.as_dict().values()]
        counters += [_milli(capacity.expected_demand), capacity.pending_memory_mb, capacity.pending_disk_gb]
    return [
        *counters,
        figure("cpu_load_1", record.metrics.get("cpu_load_1")),
        figure("cpu_schedulable", record.metrics.get("cpu_schedulable")),
        _STATE_CODES.get(record.state, UNKNOWN),
        _SCHEDULING_CODES.get(record.scheduling, UNKNOWN),
        UNKNOWN if record.sample_at_us is None else record.sample_at_us,
        int(record.counted),
        int(capacity is not None),
        capacity.sleepy_memory_mb if capacity else 0,
    ]


def matrices(records: Collection[NodeRecord]) -> tuple[Ints, Ints]:
    """Return the ledger and sample matrices. Each has one contiguous row per column name."""
    ledger = np.array([ledger_row(record) for record in records], dtype=np.int64)
    sample = np.array([sample_row(record.metrics, record.max_instances) for record in records], dtype=np.int64)
    return ledger.reshape(-1, len(LEDGER)).T.copy(), sample.reshape(-1, len(SAMPLE)).T.copy()


def shown(value: int) -> int | None:
    """Return a column's value as JSON shows it: None for unknown and for unlimited."""
    return None if value in {UNKNOWN, UNLIMITED} else int(value)


def shown_milli(value: int) -> float | int | None:
    if value in {UNKNOWN, UNLIMITED}:
        return None
    return int(value) // 1000 if value % 1000 == 0 else int(value) / 1000


def json_value(name: str, value: int) -> float | None:
    """The inverse of `figure`."""
    if name == "is_hypervisor" and value != UNKNOWN:
        return bool(value)
    return shown_milli(value) if name in MILLI else shown(value)

"""Reading a sample's metrics. A figure that is absent, mistyped, negative or not finite is unknown (None).

Samples of older nodes lack the reservations; the configuration supplies them. Placement does the same for columns.
"""

from collections.abc import Iterable, Mapping
from decimal import ROUND_HALF_UP, Decimal
from typing import Any

from fleet.model.capacity import capacity
from fleet.model.config.cluster_config import ClusterConfig
from fleet.model.nodes.sample import HUGE_PAGES_MB

FIGURE_MAX = 2**40  # at the largest ratio, sums over thousands of nodes still fit in 64 bits
_NUMBERS = (int, float)
SHORTFALL_METRICS = ("memory_max", "memory_swap_mb", "memory_ksm_saved_mb", HUGE_PAGES_MB)  # of `memory_shortfall_of`


def whole_or_none(value: Any) -> int | None:
    if type(value) is int:  # the common case, which a scrape of the metrics has for each node
        return value if 0 <= value <= FIGURE_MAX else None
    if value is None or isinstance(value, bool) or not isinstance(value, _NUMBERS) or not 0 <= value <= FIGURE_MAX:
        return None
    return int(value)


def known_figures(values: Iterable[Any]) -> list[float | None]:
    """Replace the unknown figures in a column of JSON values with None."""
    return [value if type(value) in _NUMBERS and 0 <= value <= FIGURE_MAX else None for value in values]


def real_or_none(value: Any) -> Decimal | None:
    if whole_or_none(float(value) if isinstance(value, Decimal) else value) is None:
        return None
    return Decimal(str(value)).quantize(Decimal("0.001"), ROUND_HALF_UP)


def schedulable_of(metrics: Mapping[str, Any], config: ClusterConfig) -> tuple[int | None, bool]:
    """Return `cpu_schedulable` and whether it came from the fallback."""
    published = whole_or_none(metrics.get("cpu_schedulable"))
    if published is not None:
        return published, False
    threads = whole_or_none(metrics.get("cpu_threads")) or whole_or_none(metrics.get("cpu_max"))
    if not threads:
        return None, False
    return capacity.cpu_schedulable(threads, config.node_cpu_reservation_threads).value, True


def measured_of(metrics: Mapping[str, Any], config: ClusterConfig, locked_mb: int = 0) -> capacity.Measured:
    memory_max = whole_or_none(metrics.get("memory_max")) or None
    reserved = whole_or_none(metrics.get("memory_reserved_mb"))
    if reserved is None and memory_max is not None:
        reserved = capacity.memory_reserved_mb(config.node_ram_reservation_gb, memory_max).value
    disk_reservation = real_or_none(metrics.get("disk_reservation_gb"))
    return capacity.Measured(
        cpu_schedulable=schedulable_of(metrics, config)[0],
        memory_max=memory_max,
        memory_reserved_mb=reserved,
        disk_total_gb=whole_or_none(metrics.get("disk_total_gb")),
        disk_reservation_gb=config.node_disk_reservation_gb if disk_reservation is None else disk_reservation,
        cpu_foreign_vcpus=whole_or_none(metrics.get("cpu_foreign_vcpus")),
        memory_foreign_mb=whole_or_none(metrics.get("memory_foreign_mb")),
        disk_foreign_gb=whole_or_none(metrics.get("disk_foreign_gb")),
        huge_pages_mb=whole_or_none(metrics.get(HUGE_PAGES_MB)) or 0,
        locked_mb=locked_mb,
    )


def memory_shortfall_of(metrics: Mapping[str, Any], committed_mb: int) -> int | None:
    return capacity.memory_shortfall_mb(
        committed_mb,
        physical_mb=whole_or_none(metrics.get("memory_max")) or None,
        swap_mb=whole_or_none(metrics.get("memory_swap_mb")),
        ksm_saved_mb=whole_or_none(metrics.get("memory_ksm_saved_mb")),
        huge_pages_mb=whole_or_none(metrics.get(HUGE_PAGES_MB)) or 0,
    )

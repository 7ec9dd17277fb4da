"""What has left a node since its sample began. Placement corrects the sample by it, so that the room is free at once.

A sample has no figures of single guests. So a guest counts with its whole size, which it was free to use at any time,
but never with more than all of fleet's guests used in the sample. Foreign use therefore stays.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from fleet.model.nodes.figures import whole_or_none


@dataclass(frozen=True, slots=True, kw_only=True)
class Departed:
    cpus: int = 0
    memory_mb: int = 0
    sampled_memory_mb: int = 0  # without what was still pending, whose credit is the end of that
    sampled_disk_gb: int = 0  # likewise


def corrected(metrics: Mapping[str, Any], departed: Departed) -> dict[str, Any]:
    """Return the metrics of a sample without what has departed. An unknown figure stays unknown."""
    changed = dict(metrics)
    vcpus = whole_or_none(metrics.get("cpu_total_instance_vcpus"))
    if vcpus is not None:
        changed["cpu_total_instance_vcpus"] = max(0, vcpus - departed.cpus)

    guests_mb = whole_or_none(metrics.get("memory_total_instance_actual"))
    if guests_mb is not None:
        changed["memory_total_instance_actual"] = max(0, guests_mb - departed.memory_mb)
    total_mb = whole_or_none(metrics.get("memory_max"))
    available_mb = whole_or_none(metrics.get("memory_available"))
    if guests_mb is not None and total_mb is not None and available_mb is not None:
        used_mb = max(0, total_mb - available_mb)
        changed["memory_available"] = available_mb + min(departed.sampled_memory_mb, guests_mb, used_mb)

    total_gb = whole_or_none(metrics.get("disk_total_gb"))
    free_gb = whole_or_none(metrics.get("disk_free_gb"))
    foreign_gb = whole_or_none(metrics.get("disk_foreign_gb"))
    if total_gb is not None and free_gb is not None and foreign_gb is not None:
        guests_gb = max(0, total_gb - free_gb - foreign_gb)
        changed["disk_free_gb"] = free_gb + min(departed.sampled_disk_gb, guests_gb)
    return changed

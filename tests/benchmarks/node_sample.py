"""The sample of an empty node with 64 threads, 256 GiB and 4 TB."""

from collections.abc import Mapping
from typing import Any

METRICS: Mapping[str, Any] = {
    "is_hypervisor": True,
    "cpu_threads": 64,
    "cpu_max": 64,
    "cpu_schedulable": 62,
    "cpu_max_per_instance": 64,
    "cpu_load_1": 4.0,
    "cpu_load_5": 4.0,
    "cpu_load_15": 4.0,
    "cpu_total_instance_vcpus": 0,
    "cpu_foreign_vcpus": 0,
    "memory_max": 262_144,
    "memory_available": 250_000,
    "memory_reserved_mb": 4096,
    "memory_total_instance_actual": 0,
    "memory_foreign_mb": 0,
    "disk_total_gb": 4000,
    "disk_free_gb": 3900,
    "disk_reservation_gb": 20,
    "disk_foreign_gb": 0,
    "disk_busy_ms_per_second": 0.0,
    "queue_waiting": 0,
    "instances_total": 0,
    "instances_active": 0,
}

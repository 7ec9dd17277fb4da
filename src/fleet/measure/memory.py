"""The memory metrics, in MiB."""

from fleet.measure.facts import MemoryFacts, Reservations
from fleet.model.base.units import MIB
from fleet.model.capacity.capacity import memory_reserved_mb


def memory_fields(memory: MemoryFacts, reservations: Reservations) -> dict[str, int]:
    """Free huge pages count as available; otherwise an empty node with a large pool would look full."""
    total_mb = memory.total_bytes // MIB
    pooled = sum(pool.size_bytes * max(0, pool.free - pool.reserved) for pool in memory.huge_pages)
    reserved = memory_reserved_mb(reservations.ram_gb, total_mb)
    return {
        "memory_max": total_mb,
        "memory_available": (memory.available_bytes + pooled) // MIB,
        "memory_reserved_mb": reserved.value,
        "memory_reserved_mb_clamped": reserved.clamped,
    }

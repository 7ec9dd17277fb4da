"""Every capacity formula, once: publishing, admission, reconciling, ranking and display all call these.

Amounts are integers. Ratios are decimals with at most three places and are applied in thousandths (`_milli`), because
`floor(100 * 1.15)` is 114 in floating point. Functions typed with `T` take single integers or numpy columns.
"""

from decimal import ROUND_HALF_UP, Decimal
from functools import lru_cache
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar

from fleet.model.capacity.resources import Limits

if TYPE_CHECKING:
    import numpy as np
    from numpy.typing import NDArray

T = TypeVar("T", int, "NDArray[np.int64]")
M = TypeVar("M", int, Decimal)
Ratio = tuple[int, int]  # numerator and denominator

THOUSAND = 1000
BAND_PER_MILLE = 250  # load and memory bands are 0.25 wide
MEMORY_BANDS = 20  # `balanced` compares projected memory use in bands of 5 %
WEIGHT_FLOOR = 0.1  # minimum load headroom and free fraction in a weight, so that every node has a chance
EXTERNAL_SETTLES_SECONDS = 300  # the caller's time to create the machine; earlier samples do not include it
RAM_MB_PER_CPU = 10_000  # worth of one free vCPU for `spread` and `binpack`, as in Fuse


class Clamped(NamedTuple):
    value: int
    clamped: bool  # a safety bound overrode the configuration


@lru_cache(maxsize=256, typed=True)  # each decision converts the same few settings
def to_milli(value: Decimal | float | str) -> int:
    return int((Decimal(str(value)) * THOUSAND).to_integral_value(ROUND_HALF_UP))


def floored_product(amount: int, ratio: Decimal) -> int:
    return amount * to_milli(ratio) // THOUSAND


def exact_ratio(ratio: Decimal) -> Ratio:
    return ratio.as_integer_ratio()


def at_least_zero(amount: T) -> T:
    return amount * (amount > 0)


def offered_threads(threads: T, reservation_threads: int) -> T:
    """Return `max(1, threads - reservation)`."""
    return at_least_zero(threads - reservation_threads - 1) + 1


def kept_memory_mb(wanted_mb: int, total_mb: T) -> T:
    """Return `min(wanted, total / 2)`: a reservation leaves at least half of the machine."""
    return wanted_mb - at_least_zero(wanted_mb - total_mb // 2)


def cpu_schedulable(threads: int, reservation_threads: int) -> Clamped:
    return Clamped(offered_threads(threads, reservation_threads), clamped=threads - reservation_threads < 1)


def memory_reserved_mb(reservation_gb: Decimal, total_mb: int) -> Clamped:
    wanted = floored_product(1024, reservation_gb)
    return Clamped(kept_memory_mb(wanted, total_mb), clamped=wanted > total_mb // 2)


def limit_cpus(schedulable: int, ratio: Decimal | None, foreign_vcpus: int) -> int | None:
    return None if ratio is None else max(0, floored_product(schedulable, ratio) - foreign_vcpus)


def limit_memory_mb(
    memory_max: int, ratio: Decimal, reserved_mb: int, foreign_mb: int, *, huge_pages_mb: int = 0, locked_mb: int = 0
) -> int:
    """Return `(memory - pages - locked) * ratio + locked - reserved - foreign`. Locked memory is part of the use."""
    overcommitted = floored_product(memory_max - huge_pages_mb, ratio) - lost_overcommit_mb(locked_mb, ratio)
    return max(0, overcommitted - reserved_mb - foreign_mb)


def lost_overcommit_mb(locked_mb: T, ratio: Decimal) -> T:
    """Return `ceil(locked * (ratio - 1))`. Under a ratio below 1, locking memory raises no limit."""
    return -(locked_mb * -max(0, to_milli(ratio) - THOUSAND) // THOUSAND)


def limit_loss_mb(locked_mb: T, added_mb: int, ratio: Decimal) -> T:
    """Return how far a memory limit falls when more is locked. It rises if `added_mb` is negative."""
    return lost_overcommit_mb(at_least_zero(locked_mb + added_mb), ratio) - lost_overcommit_mb(locked_mb, ratio)


def lowered_limit_mb(limit_mb: int, loss_mb: int) -> int:
    """A limit of 0 may stand for any negative one, so only a sample can raise it."""
    return max(0, limit_mb - loss_mb) if limit_mb else 0


def lockable_memory_mb(memory_max: int, reserved_mb: int, huge_pages_mb: int) -> int:
    return max(0, memory_max - reserved_mb - huge_pages_mb)


def cell_reserve_mb(cell_mb: int, all_cells_mb: int, reserved_mb: int, overhead_mb: int) -> int:
    """Return a cell's share of its node's reservation, plus the overhead of an emulator; at most half the cell."""
    share_mb = -(reserved_mb * -cell_mb // max(1, all_cells_mb))
    return kept_memory_mb(share_mb + overhead_mb, cell_mb)


def limit_disk_gb(total_gb: int, reservation_gb: Decimal, foreign_gb: int, ratio: Decimal) -> int:
    """Return `max(0, floor((total - reservation - foreign) * ratio))`. The reservation may be a fraction."""
    offered_milli = (total_gb - foreign_gb) * THOUSAND - to_milli(reservation_gb)
    return max(0, offered_milli * to_milli(ratio) // (THOUSAND * THOUSAND))


def braked_limit_gb(limit_gb: int, used_gb: int, free_gb: int, reservation_gb: Decimal) -> int:
    """Lower a limit so that its headroom is really free, whatever the overcommit ratio."""
    return min(limit_gb, used_gb + max(0, int(free_gb - reservation_gb)))


def foreign_disk_gb(total_gb: int, available_gb: int, own_gb: int) -> int:
    return max(0, total_gb - available_gb - own_gb)


def ledger_headroom(limit: T, used: T) -> T:
    return limit - used


def reserve_headroom(free: int, largest: int, unlimited_nodes: int, unlimited_used: int) -> int | None:
    """Return how much more a cluster can admit so that the other nodes can take any node's use. None is unlimited.

    Node i needs `used[i] <= free - free[i]`, so `free` must cover the `largest` sum `used[i] + free[i]`. A node
    without a limit can replace any other. It adds nothing to `free`, and only its own use needs room elsewhere.
    """
    return None if unlimited_nodes > 1 else free - (unlimited_used if unlimited_nodes else largest)


def missed_by_sample(moment: M | None, sampled: M) -> bool:
    """Return whether a sample that began at `sampled` may lack an event. None: it has not happened yet."""
    return moment is None or moment >= sampled


def pending_amount(held: int, grown: int, *, missed: bool, growth_missed: bool) -> int:
    """Return the part of a charge that the sample cannot include yet."""
    if missed:
        return held
    return grown if growth_missed else 0


def measured_headroom(available: T, reservation: T, pending: T, ratio_milli: int) -> T:
    """Return `available - reservation - ceil(pending / ratio)`."""
    return available - reservation - pending_use(pending, ratio_milli)


def pending_use(pending: T, ratio_milli: int) -> T:
    return -(pending * -THOUSAND // ratio_milli)


def measured_share(size: int, committed: int, measured: int) -> int:
    """Return one instance's part of a node's measured use: in proportion to its size, and at most that size."""
    return min(size, max(0, measured) * size // max(1, committed))


def wake_risk_mb(sleepy_mb: int, available_mb: int | None, reserved_mb: int | None) -> int | None:
    """Return the memory that would be missing if all sleeping instances woke at once; None if unknown."""
    if available_mb is None or reserved_mb is None:
        return None
    return max(0, sleepy_mb - (available_mb - reserved_mb)) if sleepy_mb else 0


def memory_shortfall_mb(
    committed_mb: int, physical_mb: int | None, swap_mb: int | None, ksm_saved_mb: int | None, huge_pages_mb: int = 0
) -> int | None:
    """Return the memory that would be missing if all instances used all of theirs; None if unknown.

    Swap and KSM matter only beyond the physical memory, so up to there they may be unknown.
    """
    if physical_mb is None:
        return None
    ordinary_mb = physical_mb - huge_pages_mb
    if committed_mb <= ordinary_mb:
        return 0
    if swap_mb is None or ksm_saved_mb is None:
        return None
    return max(0, committed_mb - ordinary_mb - swap_mb - ksm_saved_mb)


def charged(measured: T, committed: T) -> T:
    """Return the larger of measured and committed use."""
    return measured + at_least_zero(committed - measured)


def demand_at_admission(cpus: int, per_vcpu: Decimal) -> Decimal:
    """Return the load that a new instance is expected to add."""
    return (cpus * per_vcpu).quantize(Decimal("0.001"), ROUND_HALF_UP)


def expected_demand(cpus: int, per_vcpu: Decimal, age_seconds: Decimal, decay_seconds: int) -> Decimal:
    """Return that load after a linear decay. A negative age counts as 0."""
    if decay_seconds <= 0:
        return Decimal(0)
    age = min(max(Decimal(0), age_seconds), Decimal(decay_seconds))
    return (cpus * per_vcpu * (1 - age / decay_seconds)).quantize(Decimal("0.001"), ROUND_HALF_UP)


def over_demand_target(load_milli: T, demand_milli: T, target_milli: int, schedulable: T) -> Any:
    """The new request is not counted. The caller exempts unknown figures and a target of 0 or less."""
    return load_milli + demand_milli > target_milli * schedulable


def load_band(load_milli: T, schedulable: T) -> T:
    return load_milli // (BAND_PER_MILLE * schedulable)


def memory_band(charged_mb: T, limit_mb: T) -> T:
    return charged_mb * THOUSAND // (BAND_PER_MILLE * limit_mb)


def load_headroom_milli(target_milli: int, schedulable: T, load_milli: T) -> T:
    return schedulable * target_milli - load_milli


def projected_use(used: T, added: T, total: T, sleepy: T, factor: Ratio) -> tuple[T, T]:
    """Return the fraction `(used - min(sleepy, used) * (1 - 1/factor) + added / factor) / total`, as in Atlas."""
    over, under = factor
    if over == under:
        return used + added, total
    positive = at_least_zero(used)
    discounted = positive - at_least_zero(positive - sleepy)
    return used * over - discounted * (over - under) + added * under, total * over


def measured_use(taken: T, added: T, offered: T, sleepy: T, ratio: Ratio, factor: Ratio) -> tuple[T, T]:
    """Return `projected_use` of the physical machine; `added` and `sleepy` are divided by the overcommit `ratio`.

    `offered` is `physical - reservation`, and `taken` is `offered - measured headroom`.
    """
    over, under = ratio
    return projected_use(taken * over, added * under, offered * over, sleepy * under, factor)


def subscribed_use(sleepy: T, added: T, total: T) -> tuple[T, T]:
    """Return the fraction of a node that sleepy instances would hold. Atlas packs by this, not by MiB."""
    return sleepy + added, total


def headroom_score(free_cpus: T, free_ram_mb: T) -> T:
    return free_cpus * RAM_MB_PER_CPU + free_ram_mb


class Measured(NamedTuple):
    """The figures that limits are computed from. None is unknown; only unknown foreign use counts as 0."""

    cpu_schedulable: int | None
    memory_max: int | None
    memory_reserved_mb: int | None
    disk_total_gb: int | None
    disk_reservation_gb: Decimal | None
    cpu_foreign_vcpus: int | None = None
    memory_foreign_mb: int | None = None
    disk_foreign_gb: int | None = None
    huge_pages_mb: int = 0
    locked_mb: int = 0  # outside huge pages; from the ledger


class Ratios(NamedTuple):
    cpu: Decimal | None  # None: unlimited, CPU only affects ranking
    ram: Decimal
    disk: Decimal


class NodeLimits(NamedTuple):
    limits: Limits
    unknown_dimensions: tuple[str, ...]  # a figure was missing, so their limit is 0


def node_limits(sample: Measured, ratios: Ratios, max_instances: int | None) -> NodeLimits:
    cpus = limit_cpus(sample.cpu_schedulable or 0, ratios.cpu, sample.cpu_foreign_vcpus or 0)
    unknown = ["cpus"] if sample.cpu_schedulable is None and ratios.cpu is not None else []
    memory = disk = 0
    if sample.memory_max is None or sample.memory_reserved_mb is None:
        unknown.append("memory_mb")
    else:
        memory = limit_memory_mb(
            sample.memory_max,
            ratios.ram,
            reserved_mb=sample.memory_reserved_mb,
            foreign_mb=sample.memory_foreign_mb or 0,
            huge_pages_mb=sample.huge_pages_mb,
            locked_mb=sample.locked_mb,
        )
    if sample.disk_total_gb is None or sample.disk_reservation_gb is None:
        unknown.append("disk_gb")
    else:
        disk = limit_disk_gb(sample.disk_total_gb, sample.disk_reservation_gb, sample.disk_foreign_gb or 0, ratios.disk)
    return NodeLimits(Limits(cpus, memory, disk, max_instances), tuple(unknown))

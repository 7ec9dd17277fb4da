"""A quota: limits on what one namespace may use. It reserves nothing (docs/adr/0062)."""

from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Self

from fleet.model.capacity.admission import Charge
from fleet.model.capacity.resources import (
    CORES,
    DIMENSIONS,
    HUGE_PAGES,
    Amounts,
    DimensionFigure,
    amount_text,
    figures_of_added,
)
from fleet.model.capacity.supply import totals_of
from fleet.model.custom_resources import can_have_limit
from fleet.model.hardware.gpu_inventory import GPUS
from fleet.model.storage.storage_pools import pool_of

Use = Counter[str]
"""Amounts by dimension or resource. In a change, they may be negative."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Quota:
    namespace: str
    limits: Mapping[str, int]  # what is not listed is unlimited
    used: Use
    failed_creates: int = 0  # the part of the used instances that has no charge, but still holds an address
    updated_at_us: int = 0

    @property
    def charged(self) -> Use:
        """The use that the counters store."""
        use = self.used.copy()
        use["instances"] -= self.failed_creates
        return use

    def with_failed_creates(self, count: int) -> Self:
        return replace(self, used=self.charged + Counter(instances=count), failed_creates=count)

    def figures(self, change: Mapping[str, int]) -> tuple[DimensionFigure, ...]:
        """Compare only what grows, so that a namespace above one limit can still shrink, or grow in another."""
        return figures_of_added(self.limits, self.used, change)

    def admits(self, change: Mapping[str, int]) -> bool:
        return not any(figure.exceeded for figure in self.figures(change))

    def after(self, change: Mapping[str, int]) -> Self:
        """No counter goes below zero."""
        return replace(self, used=self.used + Counter(change))

    @property
    def warnings(self) -> list[str]:
        return [
            f"namespace {self.namespace} uses {use_text(self.used[name], name)}, above its quota of {limit}; "
            "its instances stay, but that use cannot grow"
            for name, limit in self.limits.items()
            if self.used[name] > limit
        ]


def use_of(amounts: Amounts, resources: Mapping[str, int], spare_disk_gb: int = 0) -> Use:
    """Return what a quota counts. Dedicated vCPUs are vCPUs, huge pages are memory, and every pool is disk."""
    use = Counter(amounts.as_dict())
    use["cpus"] += resources.get(CORES, 0)
    use["memory_mb"] += resources.get(HUGE_PAGES, 0)
    use["disk_gb"] -= spare_disk_gb
    for name, amount in resources.items():
        if pool_of(name) is not None:
            use["disk_gb"] += amount
        elif amount and can_have_limit(name):
            use[name] = amount
    return use


def use_of_instance(charges: Iterable[Charge]) -> Use:
    """A moving instance counts once, with the larger of its two charges in each dimension."""
    use: Use = Counter()
    for charge in charges:
        resources = {**totals_of(charge.holdings), GPUS: charge.gpus.count}
        use |= use_of(charge.amounts, resources, charge.spare_disk_gb)
    return use


def change_between(before: Iterable[Charge], after: Iterable[Charge]) -> Use:
    """Both are all charges of one instance. The result is empty if its use stays the same."""
    change = use_of_instance(after)
    change.subtract(use_of_instance(before))
    return Counter({name: amount for name, amount in change.items() if amount})


def only_resources(amounts: Mapping[str, int]) -> dict[str, int]:
    return {name: amount for name, amount in amounts.items() if name not in DIMENSIONS}


def use_text(amount: int, name: str) -> str:
    """A node has slots, but a quota counts instances."""
    if name != "instances":
        return amount_text(amount, name)
    return "1 instance" if amount == 1 else f"{amount} instances"

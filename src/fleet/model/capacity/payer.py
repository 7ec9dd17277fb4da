"""Who pays for a growth, and what the guards of a quota, a claim and the cluster say to it.

The ledger's guards decide. `Payer` predicts them, also for claims and nodes that a remedy has changed.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from decimal import Decimal
from typing import NamedTuple, Self

from fleet.model.capacity.admission import Stage
from fleet.model.capacity.capacity import lost_overcommit_mb
from fleet.model.capacity.quota import Quota, use_of
from fleet.model.capacity.resources import (
    CLUSTER_DIMENSIONS,
    CORES,
    HUGE_PAGES,
    LOCKED_MEMORY,
    Amounts,
    DimensionFigure,
    figures_of_added,
)
from fleet.model.disks import DEFAULT_POOL
from fleet.model.storage.storage_pools import resource_name


@dataclass(frozen=True, slots=True)
class Headroom:
    """Limits and use by dimension. A limit of None is unlimited."""

    limit: Mapping[str, int | None]
    used: Mapping[str, int]

    @property
    def left(self) -> dict[str, int | None]:
        return {name: None if limit is None else limit - self.used[name] for name, limit in self.limit.items()}

    def figures(self, amounts: Amounts, *, grows: bool = False) -> tuple[DimensionFigure, ...]:
        """Compare as the guards do: every dimension for a new charge, only the increases if a charge `grows`."""
        return tuple(
            DimensionFigure.of(
                name, limit=self.limit[name], used=self.used[name], requested=amount, checked=amount > 0 or not grows
            )
            for name, amount in amounts.as_dict().items()
            if name in self.limit
        )

    def raised(self, amounts: Mapping[str, int]) -> Self:
        limits = {name: None if limit is None else limit + amounts.get(name, 0) for name, limit in self.limit.items()}
        return replace(self, limit=limits)


def hard_resource_limits(limits: Mapping[str, int], root_pool: str) -> dict[str, int]:
    """A root disk outside `default` escapes `limit_disk_gb`, so a missing limit on its pool counts as 0."""
    completed = dict(limits)
    if root_pool != DEFAULT_POOL:
        completed.setdefault(resource_name(root_pool), 0)
    return completed


def overcommit_figure(
    *, limit_mb: int, used_mb: int, lost_mb: int, unclaimed_mb: int, requested_mb: int
) -> DimensionFigure:
    """Compare a claim with the part of its namespace's lost overcommit that unclaimed memory does not cover.

    All figures include the request.
    """
    covered_mb = max(0, lost_mb + unclaimed_mb)
    available_mb = max(limit_mb, used_mb) + covered_mb  # unclaimed memory has paid for any overage
    return DimensionFigure.of(
        "memory_mb", limit=available_mb, used=used_mb + lost_mb - requested_mb, requested=requested_mb
    )


def other_claims_figure(*, added_loss_mb: int, unclaimed_mb: int, lost_by_other_mb: int) -> DimensionFigure:
    """Compare a new loss with unclaimed memory alone, if a larger deficit would take room from another hard claim.

    Each hard claim leaves the cluster's deficit unused, up to its own loss. `lost_by_other_mb` is the largest of
    these losses. `unclaimed_mb` includes the request.
    """
    before_mb = unclaimed_mb + added_loss_mb
    deficit_before_mb = max(0, -before_mb)
    limit_mb = max(0, before_mb) if lost_by_other_mb > deficit_before_mb else None
    return DimensionFigure.of("memory_mb", limit=limit_mb, used=0, requested=added_loss_mb)


@dataclass(frozen=True, slots=True, kw_only=True)
class Bill:
    """What one growth costs. In a resize, amounts and resources may be negative."""

    change: Amounts
    resources: Mapping[str, int] = field(default_factory=dict)
    grows: bool = False  # the instance has a charge already
    root_pool: str = DEFAULT_POOL
    lost_mb: int = 0  # of the cluster's total, because it locks memory
    regained_mb: int = 0  # because it unlocks memory
    is_in_totals: bool = True  # false on an unsized node
    reserve: Mapping[str, int] = field(default_factory=dict)  # the headroom outside the failure reserve

    @property
    def exclusive(self) -> Amounts:
        return Amounts(cpus=self.resources.get(CORES, 0), memory_mb=self.resources.get(HUGE_PAGES, 0))

    @property
    def checks_only_increases(self) -> bool:
        return self.grows or self.exclusive != Amounts()

    @property
    def taken(self) -> Amounts:
        return self.change.floored() + Amounts(memory_mb=self.lost_mb)

    def times(self, count: int, *, lost_mb: int) -> Self:
        """Return the bill of that many new instances, which lose `lost_mb` together."""
        change = Amounts(**{name: count * amount for name, amount in self.change.as_dict().items()})
        resources = {name: count * amount for name, amount in self.resources.items()}
        return replace(self, change=change, resources=resources, lost_mb=lost_mb)


class Denial(NamedTuple):
    stage: Stage
    figures: tuple[DimensionFigure, ...]
    lacking: dict[str, int]  # by how much the limits of that stage must rise


@dataclass(frozen=True, slots=True, kw_only=True)
class Claim:
    uuid: str
    is_hard: bool
    limit: Amounts
    used: Amounts
    exclusive: Amounts  # counts against the limit too
    resource_limits: Mapping[str, int]
    held: Mapping[str, int]  # by its namespace, of every resource

    @property
    def idle(self) -> Amounts:
        return (self.limit - self.used).floored()

    @property
    def reserved(self) -> Amounts:
        """What it takes from the cluster, with its overage."""
        return self.limit.at_least(self.used)


@dataclass(frozen=True, slots=True, kw_only=True)
class Payer:
    claim: Claim | None  # None: the cluster pays
    unclaimed: Headroom
    idle_of_others: Mapping[str, int]  # what the claims of other namespaces reserve and do not use
    ram_ratio: Decimal
    locked_by_other_mb: int = 0  # the most that the namespace of another hard claim has locked
    quota: Quota | None = None

    @property
    def stage(self) -> Stage:
        return Stage.CLAIM if self.claim else Stage.CLUSTER

    def figures(self, bill: Bill) -> tuple[DimensionFigure, ...]:
        if self.claim:
            return self.claim_figures(bill)
        taken = bill.taken
        reserve = {name: left for name, left in bill.reserve.items() if getattr(taken, name)}
        regained_mb = bill.regained_mb
        if 0 < taken.memory_mb <= regained_mb:  # it pays for itself, even in a cluster that is overdrawn
            regained_mb += max(0, -(self.unclaimed.left["memory_mb"] or 0))
        headroom = self.with_total({"memory_mb": regained_mb}).beside(reserve)
        return headroom.figures(taken, grows=bill.checks_only_increases) if bill.is_in_totals else ()

    def claim_figures(self, bill: Bill) -> tuple[DimensionFigure, ...]:
        """An advisory claim is unlimited."""
        claim = self.claim
        assert claim is not None
        limits = {name: getattr(claim.limit, name) if claim.is_hard else None for name in CLUSTER_DIMENSIONS}
        headroom = Headroom(limits, (claim.used + claim.exclusive).as_dict())
        figures = headroom.figures((bill.change + bill.exclusive).floored(), grows=bill.checks_only_increases)
        resources = hard_resource_limits(claim.resource_limits, bill.root_pool) if claim.is_hard else {}
        return figures + figures_of_added(resources, claim.held, bill.resources)

    def quota_figures(self, bill: Bill) -> tuple[DimensionFigure, ...]:
        return self.quota.figures(use_of(bill.change, bill.resources)) if self.quota else ()

    def denials(self, bill: Bill) -> list[Denial]:
        """Return the guards that refuse, in the order in which the ledger asks them."""
        found = [_denial(Stage.QUOTA, self.quota_figures(bill)), _denial(self.stage, self.figures(bill))]
        if self.claim:
            found.append(self._of_lost_overcommit(self.claim, bill))
        reserve = Headroom(bill.reserve, dict.fromkeys(bill.reserve, 0))
        found.append(_denial(Stage.RESERVE, reserve.figures(bill.taken, grows=True)))
        return [denial for denial in found if denial]

    def _of_lost_overcommit(self, claim: Claim, bill: Bill) -> Denial | None:
        if not bill.lost_mb and not (claim.is_hard and bill.change.memory_mb > 0):
            return None
        charged = replace(claim, used=claim.used + bill.change)
        after = self._with_claim(charged).with_total({"memory_mb": bill.regained_mb - bill.lost_mb})
        taken_mb = bill.change.memory_mb + bill.lost_mb
        reserve = {name: left - taken_mb for name, left in bill.reserve.items() if name == "memory_mb"}
        unclaimed_mb = after.beside(reserve).left["memory_mb"]
        if unclaimed_mb is None:
            return None
        lost_before_mb = lost_overcommit_mb(claim.held.get(LOCKED_MEMORY, 0), self.ram_ratio)
        figure = overcommit_figure(
            limit_mb=charged.limit.memory_mb,
            used_mb=charged.used.memory_mb,
            lost_mb=lost_before_mb + bill.lost_mb - bill.regained_mb,
            unclaimed_mb=unclaimed_mb,
            requested_mb=bill.taken.memory_mb,
        )
        lost_by_other_mb = lost_overcommit_mb(self.locked_by_other_mb, self.ram_ratio)
        if not figure.exceeded:
            figure = other_claims_figure(
                added_loss_mb=bill.lost_mb, unclaimed_mb=unclaimed_mb, lost_by_other_mb=lost_by_other_mb
            )
        # A higher total would first go to the other claim, so it must then end the whole deficit.
        own_part_mb = 0 if bill.lost_mb and lost_by_other_mb else charged.idle.memory_mb
        lacking = {"memory_mb": -unclaimed_mb - own_part_mb}
        return Denial(Stage.CLUSTER, (figure,), lacking) if figure.exceeded else None

    def beside(self, reserve: Mapping[str, int]) -> Headroom:
        """Return the unclaimed capacity that leaves room for the failure reserve, even if all claims fill up."""
        own_idle = self.claim.idle if self.claim else Amounts()
        limits = dict(self.unclaimed.limit)
        for name, limit in limits.items():
            idle = self.idle_of_others[name] + getattr(own_idle, name)
            if idle and name in reserve:
                most = self.unclaimed.used[name] + reserve[name] - idle
                limits[name] = most if limit is None else min(limit, most)
        return replace(self.unclaimed, limit=limits)

    def lacking_to_grant(self, limits: Mapping[str, int], reserve: Mapping[str, int]) -> dict[str, int]:
        """Return what the cluster lacks for these higher limits of the claim. Resources reserve nothing."""
        left = self.with_limits(limits).beside(reserve).left
        return {name: -amount for name, amount in left.items() if name in limits and amount is not None and amount < 0}

    def with_limits(self, limits: Mapping[str, int]) -> Self:
        """Set limits of the claim."""
        claim = self.claim
        assert claim is not None
        sizes = {name: limit for name, limit in limits.items() if name in CLUSTER_DIMENSIONS}
        resources = {name: limit for name, limit in limits.items() if name not in sizes}
        return self._with_claim(
            replace(claim, limit=replace(claim.limit, **sizes), resource_limits={**claim.resource_limits, **resources})
        )

    def with_quota(self, limits: Mapping[str, int]) -> Self:
        assert self.quota is not None
        return replace(self, quota=replace(self.quota, limits={**self.quota.limits, **limits}))

    def with_less_use(self, amounts: Mapping[str, int]) -> Self:
        """Take away instances of the claim's namespace."""
        claim = self.claim
        assert claim is not None
        freed = Amounts(**{name: amounts.get(name, 0) for name in CLUSTER_DIMENSIONS})
        held = {name: amount - amounts.get(name, 0) for name, amount in claim.held.items()}
        return self._with_claim(replace(claim, used=claim.used - freed, held=held))

    def with_total(self, added: Mapping[str, int]) -> Self:
        return replace(self, unclaimed=self.unclaimed.raised(added))

    def with_smaller_claims(self, amounts: Mapping[str, int]) -> Self:
        idle = {name: amount - amounts.get(name, 0) for name, amount in self.idle_of_others.items()}
        return replace(self.with_total(amounts), idle_of_others=idle)

    def _with_claim(self, changed: Claim) -> Self:
        assert self.claim is not None
        return replace(self.with_total((self.claim.reserved - changed.reserved).as_dict()), claim=changed)


def _denial(stage: Stage, figures: tuple[DimensionFigure, ...]) -> Denial | None:
    lacking = {figure.dimension: int(figure.shortfall) for figure in figures if figure.exceeded}
    return Denial(stage, figures, lacking) if lacking else None

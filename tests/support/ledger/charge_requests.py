"""One-line charge requests for a node, and the plans that the product would build from them."""

from __future__ import annotations

from dataclasses import dataclass
from decimal import Decimal

from fleet.ledger.plan import AddCharge, Growth, Guards, RedirectCharge, ReserveCharge, ResizeCharge
from fleet.model.capacity.resources import Amounts
from fleet.model.capacity.supply import Need
from fleet.model.hardware.gpu_inventory import NO_GPUS_REQUESTED, GpuRequest
from fleet.placement.rules import Constraints


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeAsk:
    """A request to charge a node for a new instance or, with `source`, for a draft that leaves another node.

    `held` is the amount of its primary charge, for a move or a resize. `enforce=False` disables all guards.
    """

    instance_uuid: str
    namespace: str
    node_id: int
    amounts: Amounts
    demand: Decimal
    target_load: Decimal
    sample_age_max_seconds: int
    claim_hard: bool = False
    admit_unsized: bool = False
    wait: bool = False
    source: int | None = None
    enforce: bool = True
    held: Amounts | None = None
    gpus: GpuRequest = NO_GPUS_REQUESTED
    resources: tuple[Need, ...] | None = None  # None: a resize keeps them
    sleepy: bool = False
    enforced: Constraints | None = None

    @property
    def guards(self) -> Guards | None:
        if not self.enforce:
            return None
        return Guards(
            sample_age_max_seconds=self.sample_age_max_seconds,
            target_load=self.target_load,
            claim_hard=self.claim_hard,
            admit_unsized=self.admit_unsized,
            rules=self.enforced,
            wait=self.wait,
        )

    def placed(self) -> Growth:
        """A create's charge, or that of a redirect."""
        if self.source is None:
            return AddCharge(**self._common())
        return RedirectCharge(from_node_id=self.source, **{**self._common(), "held": self.amounts})

    def moved(self) -> ReserveCharge:
        """The destination of a move; in the size that its source holds unless `held` says otherwise."""
        return ReserveCharge(**{**self._common(), "held": self.held or self.amounts})

    def resized(self, per_vcpu: Decimal = Decimal(0)) -> ResizeCharge:
        """A resize in place."""
        return ResizeCharge(
            demand_per_vcpu=per_vcpu, sets_resources=self.resources is not None, **{**self._common(), "held": self.held}
        )

    def _common(self) -> dict[str, object]:
        names = ("instance_uuid", "namespace", "node_id", "amounts", "demand", "gpus", "sleepy")
        return {name: getattr(self, name) for name in names} | {"resources": self.resources or ()}

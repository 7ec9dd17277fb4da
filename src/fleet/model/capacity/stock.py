"""All supplies of one node, with its GPUs behind their adapter."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Self

from fleet.model.capacity.resources import CELL_MEMORY, CELL_VCPUS, HUGE_PAGES, LOCKED_MEMORY, DimensionFigure
from fleet.model.capacity.supply import Holding, Need, Supply, available, cells_for, fit, fit_in, held_of
from fleet.model.hardware import cell_choice, gpu_inventory, hardware
from fleet.model.hardware.gpu_inventory import GPUS, NO_GPUS, GpuInventory, is_gpu


@dataclass(frozen=True, slots=True)
class Stock:
    supplies: tuple[Supply, ...] = ()
    gpus: GpuInventory = NO_GPUS

    @property
    def locked_mb(self) -> int:
        return sum(supply.used for supply in self.supplies if supply.name == LOCKED_MEMORY)

    def supplies_for(self, need: Need) -> list[Supply]:
        if is_gpu(need.name):
            return gpu_inventory.supplies_for(self.gpus, need)
        supplies = hardware.with_open_reserves(self.supplies) if need.may_use_reserve else self.supplies
        return [need.as_seen(supply) for supply in supplies if need.accepts(supply)]

    def applicable(self, needs: Sequence[Need]) -> list[Need]:
        """Leave out the needs whose `only_with` is not met on this node."""
        return [need for need in needs if not need.only_with or self._meets_condition(need)]

    def _meets_condition(self, need: Need) -> bool:
        passed_through = {supply.name for supply in self.supplies if supply.part and supply.is_present}
        if self.gpus.passed_through:
            passed_through.add(GPUS)
        is_declared = any(supply.declared_by for supply in self.supplies_for(need))
        return is_declared and not passed_through.isdisjoint(need.only_with)

    def reachable(self, held: Sequence[Holding]) -> tuple[Holding, ...]:
        """Return what an instance of another node can keep here. A shared supply with the total 0 takes nobody."""
        offered = {(supply.name, supply.shared) for supply in self.supplies if supply.shared and supply.total}
        return tuple(holding for holding in held if (holding.name, holding.shared) in offered)

    def fit(self, needs: Sequence[Need], held: Sequence[Holding] = (), holder: str = "") -> tuple[Holding, ...] | None:
        """Meet all needs, in the best cell. `holder` is the instance, if it may have GPUs here already."""
        if any(need.may_use_reserve for need in needs):
            outside_reserves = self.fit([need._replace(may_use_reserve=False) for need in needs], held, holder)
            if outside_reserves is not None:
                return outside_reserves
        needs = self.applicable(needs)
        supplies = [supply for need in needs for supply in self.supplies_for(need)]
        local = {need.name for need in needs if need.local}
        if not local:
            return fit(supplies, needs, held)
        # A device can hold data, so the instance stays in the cell of those that it has.
        devices = [holding for holding in held if holding.name in local and hardware.is_device(holding)]
        for cell in {supply.cell for supply in supplies if held_of(supply, devices)} - {None}:
            supplies = [supply for supply in supplies if supply.name not in local or supply.cell in {cell, None}]
        supplies = [supply for supply in supplies if not is_gpu(supply.name)]
        cards = self.gpus.devices
        candidates = []
        for cell in cells_for(supplies, needs, held):
            gpus = self._gpus_near(cell, needs)
            uuids = {supply.part for supply in gpus}
            own_cards = [card for card in cards if card.uuid in uuids or card.bound_to == holder]
            rank = cell_choice.rank(cell, self.supplies, needs, held, cards=cards, own_cards=own_cards)
            candidates.append((rank, cell, gpus))
        for _, cell, gpus in sorted(candidates, key=lambda candidate: candidate[0]):
            if (chosen := fit_in(cell, [*gpus, *supplies], needs, held)) is not None:
                return (*chosen, *self._confined_vcpus(cell, needs, held))
        return None

    def _gpus_near(self, cell: int | None, needs: Sequence[Need]) -> list[Supply]:
        """Return the GPUs that a guest in this cell would take."""
        for need in needs:
            if is_gpu(need.name):
                return gpu_inventory.supplies_for(gpu_inventory.nearest_first(self.gpus, cell), need)[: need.amount]
        return []

    def _confined_vcpus(self, cell: int | None, needs: Sequence[Need], held: Sequence[Holding]) -> list[Holding]:
        """Count the guest's shared vCPUs in its cell. The count refuses no request."""
        vcpus = sum(need.shared_vcpus for need in needs)
        counts = (supply for supply in self.supplies if supply.name == CELL_VCPUS and supply.cell == cell)
        return [count.holding(vcpus) for count in counts if 0 < vcpus <= available(count, held)]

    def fit_anew(self, needs: Sequence[Need], held: Sequence[Holding], holder: str = "") -> tuple[Holding, ...] | None:
        """Like `fit`, but give up the cores and pages that the node no longer offers in full."""
        overdrawn = {(supply.name, supply.part) for supply in self.supplies if hardware.is_lost(supply)}
        lost = [holding for holding in held if (holding.name, holding.part) in overdrawn]
        given_up = [holding for holding in lost if hardware.is_replaceable(holding)]
        kept = [holding for holding in held if holding not in given_up]
        return self.giving_back(given_up).fit(needs, kept, holder)

    def overdraw(self, needs: Sequence[Need], held: Sequence[Holding] = ()) -> tuple[Holding, ...]:
        """Choose for a charge that cannot be refused. Supplies go above their totals; taken GPUs are left out."""
        holdings: list[Holding] = []
        for need in self.applicable(needs):
            supplies = self.supplies_for(need)
            if is_gpu(need.name):
                holdings += fit(supplies, [need], held) or ()
                continue
            own = [holding.part for holding in held if holding.name == need.name and holding.part]
            parts = need.parts or tuple(own)
            if parts:
                supplies = [_as_if_free(need, part) for part in parts]
            elif hardware.is_replaceable(need):  # chosen one by one, cores and memory could be in different cells
                supplies = []
            count = next((supply for supply in supplies if not supply.part), Supply(need.name, total=0))
            holdings += fit(supplies, [need], () if parts else held) or [count.holding(need.amount)]
        return tuple(holdings)

    def figure(self, need: Need, held: Sequence[Holding] = ()) -> DimensionFigure:
        """Compare a need with the sums of all cells. Only its increase over `held` is requested."""
        supplies = self.supplies_for(need)
        increase = max(0, need.amount - sum(held_of(supply, held) for supply in supplies))
        limit = sum(supply.total for supply in supplies)
        free = sum(supply.free for supply in supplies)
        used = limit - free if free else max(limit, sum(supply.used for supply in supplies))
        return DimensionFigure.of(need.resource, limit=limit, used=used, requested=increase, checked=increase > 0)

    def taking(self, holdings: Sequence[Holding], holder: str) -> Self:
        return self._changed(holdings, holder, 1)

    def giving_back(self, holdings: Sequence[Holding]) -> Self:
        return self._changed(holdings, None, -1)

    def emptied(self) -> Self:
        return type(self)(
            tuple(supply._replace(used=0) for supply in self.supplies), gpu_inventory.with_all_free(self.gpus)
        )

    def _changed(self, holdings: Sequence[Holding], holder: str | None, sign: int) -> Self:
        supplies = tuple(
            supply._replace(used=supply.used + sign * amount) if (amount := held_of(supply, holdings)) else supply
            for supply in self.supplies
        )
        of_gpus = [holding for holding in holdings if is_gpu(holding.name)]
        return type(self)(supplies, gpu_inventory.with_holder(self.gpus, of_gpus, holder) if of_gpus else self.gpus)


def _as_if_free(need: Need, part: str) -> Supply:
    """Return a part that a domain has, whether or not its node offers it."""
    if need.resource in {CELL_MEMORY, CELL_VCPUS, HUGE_PAGES}:
        return Supply(need.name, total=need.amount, part=part)
    return Supply(need.name, total=hardware.unit_size_of(part), part=part, whole=True)

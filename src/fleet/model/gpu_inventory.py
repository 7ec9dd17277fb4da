"""A node's GPUs: how many units are free for a request, and which ones it gets. A unit is a card or a MIG slice."""

from collections import Counter
from collections.abc import Hashable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum

from fleet.model.gpu import device_kind_matches, mig_kind_matches, scalar_kind_matches


class Form(StrEnum):
    MIG_INSTANCES = "mig_instances"
    MIG_PROFILES = "mig_profiles"
    DEVICES = "devices"
    SCALAR = "scalar"


@dataclass(frozen=True, slots=True)
class GpuRequest:
    count: int
    kind: str = ""  # empty: any
    profile: str = ""  # empty: whole cards


NO_GPUS_REQUESTED = GpuRequest(0)


@dataclass(frozen=True, slots=True)
class GpuDevice:
    uuid: str
    model: str = ""
    mig_capable: bool = False
    mig_mode: bool = False
    bound_to: str | None = None  # an instance's uuid
    missing: bool = False  # the node no longer reports it

    @property
    def is_whole_unit(self) -> bool:
        return bool(self.uuid) and not self.missing and not self.mig_mode

    @property
    def is_free(self) -> bool:
        return self.is_whole_unit and self.bound_to is None


@dataclass(frozen=True, slots=True)
class MigInstance:
    uuid: str
    profile: str
    kind: str = ""
    parent_gpu_uuid: str = ""
    bound_to: str | None = None
    missing: bool = False

    @property
    def is_whole_unit(self) -> bool:
        return bool(self.uuid) and not self.missing

    @property
    def is_free(self) -> bool:
        return self.is_whole_unit and self.bound_to is None


@dataclass(frozen=True, slots=True)
class GpuInventory:
    """`count` and `profiles` are declared numbers. If units are listed too, a number above 0 caps how many are used."""

    count: int = 0
    used: int = 0
    kind: str = ""
    profiles: Mapping[str, int] = field(default_factory=dict)
    profiles_used: Mapping[str, int] = field(default_factory=dict)
    devices: tuple[GpuDevice, ...] = ()
    instances: tuple[MigInstance, ...] = ()

    @property
    def serves_gpus(self) -> bool:
        return bool(self.count or self.devices or self.instances or any(self.profiles.values()))

    def slices_with_parents(self) -> list[tuple[MigInstance, tuple[str | None, bool | None]]]:
        """Pair each slice with its card's model and MIG capability. Both are None if the card is not listed."""
        cards = {card.uuid: (card.model, card.mig_capable) for card in self.devices if card.uuid}
        return [(one, cards.get(one.parent_gpu_uuid, (None, None))) for one in self.instances]

    def shape(self) -> Hashable:
        """Return a cache key: inventories of equal shape offer the same number of units to every request."""
        if not self.serves_gpus:
            return None
        cards = Counter(
            (gpu.model, gpu.mig_capable, gpu.is_free, gpu.is_whole_unit, gpu.missing) for gpu in self.devices
        )
        slices = Counter(
            (one.profile.lower(), one.kind, one.is_free, one.is_whole_unit, parent)
            for one, parent in self.slices_with_parents()
        )
        profiles = tuple(sorted((name, n, self.profiles_used.get(name, 0)) for name, n in self.profiles.items()))
        return (self.count, self.used, self.kind, profiles, frozenset(cards.items()), frozenset(slices.items()))


NO_GPUS = GpuInventory()


def form_of(inventory: GpuInventory, request: GpuRequest) -> Form:
    """Return how the request is matched. An exhausted form never falls back to another."""
    if request.profile:
        return Form.MIG_INSTANCES if inventory.instances else Form.MIG_PROFILES
    return Form.DEVICES if inventory.devices else Form.SCALAR


def _matching(inventory: GpuInventory, request: GpuRequest) -> Sequence[GpuDevice | MigInstance]:
    if not request.profile:
        return [card for card in inventory.devices if device_kind_matches(request.kind, card.model, inventory.kind)]
    return [
        one
        for one, parent in inventory.slices_with_parents()
        if one.profile.lower() == request.profile and mig_kind_matches(request.kind, one.kind, *parent, inventory.kind)
    ]


def free_units(inventory: GpuInventory, request: GpuRequest) -> int:
    return _units(inventory, request, free=True)


def owned_units(inventory: GpuInventory, request: GpuRequest) -> int:
    return _units(inventory, request, free=False)


def _units(inventory: GpuInventory, request: GpuRequest, *, free: bool) -> int:
    form = form_of(inventory, request)
    declared = inventory.profiles.get(request.profile, 0) if request.profile else inventory.count
    if form is Form.SCALAR:
        matching = declared if scalar_kind_matches(request.kind, inventory.kind) else 0
        used = inventory.used
    elif form is Form.MIG_PROFILES:
        # One card must be both MIG-capable and of the kind. Without listed cards, the node's kind decides.
        cards = inventory.devices or (GpuDevice("", mig_capable=True),)
        models = (card.model for card in cards if card.mig_capable and not card.missing)
        matching = declared if any(device_kind_matches(request.kind, model, inventory.kind) for model in models) else 0
        used = inventory.profiles_used.get(request.profile, 0)
    else:
        matching = sum(one.is_free if free else one.is_whole_unit for one in _matching(inventory, request))
        if not declared:
            return matching
        slices = [one for one in inventory.instances if one.profile.lower() == request.profile]
        used = sum(one.is_whole_unit and not one.is_free for one in (slices if request.profile else inventory.devices))
    return min(matching, max(0, declared - used) if free else declared)


def choose(inventory: GpuInventory, request: GpuRequest) -> tuple[str, ...] | None:
    """Return the first free uuids: empty if the node only counts its units, None if too few are free."""
    if free_units(inventory, request) < request.count:
        return None
    return tuple(one.uuid for one in _matching(inventory, request) if one.is_free)[: request.count]


def with_all_free(inventory: GpuInventory) -> GpuInventory:
    cards = tuple(replace(card, bound_to=None) for card in inventory.devices)
    slices = tuple(replace(unit, bound_to=None) for unit in inventory.instances)
    return replace(inventory, used=0, profiles_used={}, devices=cards, instances=slices)


def with_bound(inventory: GpuInventory, request: GpuRequest, instance: str) -> GpuInventory:
    """Return the inventory after an instance has taken the units of a request that fits."""
    if uuids := choose(inventory, request):
        cards = tuple(replace(one, bound_to=instance) if one.uuid in uuids else one for one in inventory.devices)
        slices = tuple(replace(one, bound_to=instance) if one.uuid in uuids else one for one in inventory.instances)
        return replace(inventory, devices=cards, instances=slices)
    if not request.profile:
        return replace(inventory, used=inventory.used + request.count)
    used = inventory.profiles_used.get(request.profile, 0) + request.count
    return replace(inventory, profiles_used={**inventory.profiles_used, request.profile: used})

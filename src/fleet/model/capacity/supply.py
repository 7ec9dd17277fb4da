"""What nodes have in limited amount beside the four columns, and the function that fits requests (docs/adr/0039)."""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from enum import StrEnum
from itertools import groupby
from typing import Final, NamedTuple

NO_NODE: Final = 0  # the node id of a shared counter
UNKNOWN_NAMESPACE: Final = "?"  # no namespace has this name, so a device that is kept for it goes to none


class Declarer(StrEnum):
    NODE = "node"  # in its samples
    API = "api"
    HARDWARE = "hardware"  # the node's samples too, from what it has measured
    POOLS = "pools"  # likewise
    NOBODY = ""  # not any more, so its total is 0


class Need(NamedTuple):
    """An amount of one resource. The needs of a request have different names."""

    name: str  # a variant follows a colon, as in `gpus:1g.10gb`
    amount: int
    local: bool = False  # it must come from the instance's NUMA cell, or from supplies without a cell
    kind: str = ""  # only for GPUs
    parts: tuple[str, ...] = ()  # those that a domain has already; no other named part will do
    only_units: bool = False  # a count of that name will not do
    unit_size: int = 0  # if set, only units of this total will do
    only_with: tuple[str, ...] = ()  # if set, it applies only where the node passes one of these resources through
    shared_vcpus: int = 0  # of huge pages: the vCPUs that they confine to the shared threads of their cell
    may_use_reserve: bool = False  # of the memory of a cell, for a guest that moves
    namespace: str | None = ""  # it also gets the devices that are kept for this one; None: for any

    @property
    def resource(self) -> str:
        return resource_of(self.name)

    def accepts(self, supply: "Supply") -> bool:
        """Whether the supply is of the right sort, in any cell."""
        return (
            supply.name == self.name
            and (not self.parts or supply.part in {"", *self.parts})
            and (not self.only_units or supply.whole)
            and self.unit_size in {0, supply.total or supply.used}
        )

    def as_seen(self, supply: "Supply") -> "Supply":
        """A device that is kept for another namespace counts as used."""
        if not supply.kept_for or self.namespace in {None, supply.kept_for}:
            return supply
        return supply._replace(used=max(supply.used, supply.total))


class Supply(NamedTuple):
    """A part of a node's resource. Stored decisions hold the fields by position, so add new ones at the end."""

    name: str
    total: int
    used: int = 0  # above the total, if that was lowered or an admission was forced
    part: str = ""  # tells the supplies of one resource apart
    whole: bool = False  # a unit: one charge takes all of it
    cell: int | None = None
    shared: str = ""  # the name of a counter of several nodes; the resource then has one part, and no cell
    declared_by: str = Declarer.NODE
    kept_for: str = ""  # of a device: the namespace whose data it may have

    @property
    def free(self) -> int:
        return 0 if self.whole and self.used else max(0, self.total - self.used)

    @property
    def is_present(self) -> bool:
        """Whether it is declared, or still held."""
        return bool(self.declared_by or self.used)

    def holding(self, amount: int) -> "Holding":
        return Holding(name=self.name, amount=amount, part=self.part, shared=self.shared)


class Holding(NamedTuple):
    """What a charge holds of one supply. Charges store the fields by position."""

    name: str
    amount: int
    part: str = ""
    shared: str = ""
    spare: int = 0  # the part of `amount` that it holds only because a unit cannot be split


class CounterKey(NamedTuple):
    node_id: int
    name: str
    part: str = ""


def resource_of(name: str) -> str:
    """Return the name without its variant, as quotas and refusals use it."""
    return name.partition(":")[0]


def counter_of(node_id: int, item: Supply | Holding) -> CounterKey:
    return CounterKey(NO_NODE, item.shared) if item.shared else CounterKey(node_id, item.name, item.part)


def use_of(charges: Iterable[tuple[int, Iterable[Holding]]]) -> Counter[CounterKey]:
    """Return what one instance uses, from the node id and the holdings of each of its charges.

    Both charges of a move may hold the same shared supply. The larger one counts.
    """
    use: Counter[CounterKey] = Counter()
    for node_id, holdings in charges:
        of_charge: Counter[CounterKey] = Counter()
        for holding in holdings:
            of_charge[counter_of(node_id, holding)] += holding.amount
        use |= of_charge
    return use


def totals_of(items: Iterable[Need | Holding]) -> Counter[str]:
    """Sum the requested amounts by resource. They are the same on every node, however it rounds them up."""
    totals: Counter[str] = Counter()
    for item in items:
        spare = item.spare if isinstance(item, Holding) else 0
        totals[resource_of(item.name)] += item.amount - spare
    return totals


def needs_keeping(holdings: Sequence[Holding]) -> tuple[Need, ...]:
    """Return the needs that exactly these holdings meet."""
    needs = []
    for name in dict.fromkeys(holding.name for holding in holdings):
        own = [holding for holding in holdings if holding.name == name]
        parts = tuple(holding.part for holding in own if holding.part)
        needs.append(Need(name, totals_of(own).total(), parts=parts))
    return tuple(needs)


def sums_of(supplies: Iterable[Supply]) -> dict[str, tuple[int, int]]:
    """Return the total and the use of each resource of one node."""
    sums: dict[str, tuple[int, int]] = {}
    for supply in supplies:
        if supply.is_present:
            total, used = sums.get(supply.name, (0, 0))
            sums[supply.name] = (total + supply.total, used + supply.used)
    return sums


def only_shared(holdings: Iterable[Holding]) -> tuple[Holding, ...]:
    """Return the holdings that also count on other nodes."""
    return tuple(holding for holding in holdings if holding.shared)


def with_shared_use(supplies: Iterable[Supply], used: Mapping[str, int]) -> tuple[Supply, ...]:
    """Show the values of the shared counters in a node's supplies."""
    return tuple(supply._replace(used=used[supply.shared]) if supply.shared in used else supply for supply in supplies)


def held_of(supply: Supply, holdings: Iterable[Holding]) -> int:
    """Return how much of a supply some holdings of the same node have."""
    amount = 0
    for holding in holdings:  # without `counter_of`: this runs for each core of a node
        is_same_part = holding.part == supply.part and holding.name == supply.name
        if holding.shared == supply.shared and (supply.shared or is_same_part):
            amount += holding.amount
    return amount


def available(supply: Supply, held: Sequence[Holding]) -> int:
    """Return what an instance can have of a supply. It can keep what it holds, even above a lowered total."""
    return supply.free + held_of(supply, held)


def fit(supplies: Sequence[Supply], needs: Sequence[Need], held: Sequence[Holding] = ()) -> tuple[Holding, ...] | None:
    """Choose what meets all needs on one node, or return None. `held` is what the instance has of these supplies."""
    for cell in cells_for(supplies, needs, held):
        if (chosen := fit_in(cell, supplies, needs, held)) is not None:
            return chosen
    return None


def fit_in(
    cell: int | None, supplies: Sequence[Supply], needs: Sequence[Need], held: Sequence[Holding]
) -> tuple[Holding, ...] | None:
    """Like `fit`, with the local needs in this cell."""
    chosen: list[Holding] = []
    for need in needs:
        taken = _take(supplies, need, cell, held)
        if taken is None:
            return None
        chosen += taken
    return tuple(chosen)


def next_unit(sizes: Sequence[int], missing: int) -> int:
    """Return the position of the largest unit that is needed in full, or else of the smallest."""
    return sizes.index(max((size for size in sizes if size <= missing), default=min(sizes)))


def cells_for(supplies: Sequence[Supply], needs: Sequence[Need], held: Sequence[Holding]) -> Sequence[int | None]:
    """Order the cells: the instance's own first, then by what is free of the first local need, the least first."""
    local = [need.name for need in needs if need.local]
    in_cells = [supply for supply in supplies if supply.name in local and supply.cell is not None] if local else []

    def rank(cell: int | None) -> tuple[bool, int, int]:
        own = [supply for supply in in_cells if supply.cell == cell]
        is_foreign = not any(held_of(supply, held) for supply in own)
        return is_foreign, sum(supply.free for supply in own if supply.name == local[0]), cell or 0

    return sorted({supply.cell for supply in in_cells}, key=rank) or [None]


def _take(supplies: Sequence[Supply], need: Need, cell: int | None, held: Sequence[Holding]) -> list[Holding] | None:
    usable = [supply for supply in supplies if need.accepts(supply) and (not need.local or supply.cell in {cell, None})]
    # Holdings are stored in the order of their choice, so a decrease gives up the parts that came last.
    own_parts = [holding.part for holding in held if holding.name == need.name] or need.parts
    age = {part: position for position, part in enumerate(own_parts)}

    def rank(supply: Supply) -> tuple[bool, int, bool]:
        """Supplies without a cell come late, because the guests of every cell can use them."""
        return not held_of(supply, held), age.get(supply.part, len(age)), supply.cell is None

    taken = []
    missing = need.amount
    for _, equals in groupby(sorted(usable, key=rank), key=rank):
        offers = [(supply, most) for supply in equals if (most := available(supply, held))]
        while missing > 0 and offers:
            sizes = [most if supply.whole else missing for supply, most in offers]  # a count wastes nothing
            supply, most = offers.pop(next_unit(sizes, missing))
            amount = most if supply.whole else min(most, missing)
            taken.append(supply.holding(amount))
            missing -= amount
    if missing > 0:
        return None
    spare = -missing
    for holding in reversed(taken[:-1]):  # a large last unit can make earlier units needless
        if holding.amount <= spare and holding.part not in age:
            taken.remove(holding)
            spare -= holding.amount
    if spare:
        taken[-1] = taken[-1]._replace(spare=spare)
    return taken

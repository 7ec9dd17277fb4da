"""The changes that get a request past its quota, its claim or the cluster."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial

from fleet.model.capacity.admission import Stage
from fleet.model.capacity.payer import Denial, Payer
from fleet.model.capacity.quota import use_text
from fleet.model.capacity.resources import CLUSTER_DIMENSIONS, DIMENSIONS, DimensionFigure, amount_text
from fleet.placement.explain.command import Command
from fleet.placement.explain.edits import Edit, amount_fields, amount_of, change_of, in_whole_pages, updated
from fleet.placement.explain.explanation import amounts_text
from fleet.placement.explain.rehearsal import Scenario
from fleet.placement.stages import failure_reserve


def bisect_largest(fits: Callable[[int], bool], least: int, most: int) -> int | None:
    """None: not even `least` fits. Any other result has been tried."""
    if least > most or not fits(least):
        return None
    while least < most:
        middle = (least + most + 1) // 2
        if fits(middle):
            least = middle
        else:
            most = middle - 1
    return least


def affordable(scenario: Scenario, command: Command, at: int | None, denial: Denial) -> dict[str, int]:
    """Return the largest amounts that end a denial, by field; none if no smaller request does."""
    request = scenario.request

    def usable(name: str, amount: int) -> int:
        return in_whole_pages(request, amount) if name == "memory_mb" else amount

    def is_paid(dimension: str, name: str, amount: int) -> bool:
        smaller = replace(scenario, request=updated(request, amount_fields({name: usable(name, amount)})))
        return not any(dimension in other.lacking for other in smaller.denials(at))

    amounts: dict[str, int] = {}
    for dimension in denial.lacking:
        for name, least in command.least.items():
            largest = bisect_largest(partial(is_paid, dimension, name), least, amount_of(request, name) - 1)
            if largest is not None:
                # Two limits can bound the vCPUs, or the memory.
                amounts[name] = min(usable(name, largest), amounts.get(name, largest))
                break
        else:
            return {}
    return amounts


def larger_quota(denial: Denial) -> Edit:
    before, after = _limits_that_fit(denial.figures)
    raised = " and ".join(f"from {before[name]} to {use_text(after[name], name)}" for name in after)
    changes = [{"action": "raise-quota", **change_of(_limit_field(name), before[name], after[name])} for name in after]
    return Edit(f"raise the namespace's quota {raised}", changes, payer=partial(Payer.with_quota, limits=after))


def larger_claim(scenario: Scenario, at: int | None) -> tuple[Edit, dict[str, int]]:
    """Raise each limit that refuses. Also return what the cluster lacks to grant that."""
    assert scenario.payer is not None
    assert scenario.payer.claim is not None
    bill = scenario.bill(at)
    exceeded = [figure for figure in scenario.payer.claim_figures(bill) if figure.exceeded]
    before, after = _limits_that_fit(exceeded)
    limited = {*CLUSTER_DIMENSIONS, *scenario.payer.claim.resource_limits}
    grown = [f"from {before[name]} to {amount_text(after[name], name)}" for name in after if name in limited]
    clauses = [f"grow the namespace's claim {' and '.join(grown)}"] if grown else []
    for figure in exceeded:
        if figure.dimension not in limited:  # see `hard_resource_limits`
            limit = amount_text(after[figure.dimension], figure.dimension)
            clauses.append(f"give the namespace's claim a limit of {limit} ({figure.used} in use)")
    changes = [{"action": "grow-claim", **change_of(_limit_field(name), before[name], after[name])} for name in after]
    edit = Edit(" and ".join(clauses), changes, payer=lambda payer: payer.with_limits(after))
    reserve = failure_reserve.beside_claims(scenario.frame)
    return edit, scenario.payer.lacking_to_grant(after, reserve)


def smaller_claims(payer: Payer, lacking: dict[str, int]) -> Edit | None:
    if any(payer.idle_of_others[name] < amount for name, amount in lacking.items()):
        return None
    claims = "other claims" if payer.claim else "claims"
    text = f"shrink or delete {claims} by {amounts_text(lacking)}: that much of what they reserve is not used"
    change = {"action": "shrink-claims", "frees": lacking}
    return Edit(text, [change], payer=lambda payer: payer.with_smaller_claims(lacking))


def by_operator(scenario: Scenario, at: int | None, denial: Denial) -> list[Edit]:
    """Return the change of a limit that ends a denial, or nothing."""
    assert scenario.payer is not None
    if denial.stage is Stage.QUOTA:
        return [larger_quota(denial)]
    if denial.stage is Stage.CLAIM:
        larger, lacking = larger_claim(scenario, at)
        return [] if lacking else [larger]
    smaller = smaller_claims(scenario.payer, denial.lacking)
    return [smaller] if smaller else []


def waiting(payer: Payer, denial: Denial) -> Edit | None:
    lacking = denial.lacking
    if denial.stage is Stage.QUOTA:
        return _less_of_quota(denial)
    if denial.stage is Stage.CLAIM:
        owner = "the namespace"
        used = {figure.dimension: int(figure.used) for figure in denial.figures}
        freed = partial(Payer.with_less_use, amounts=lacking)
    else:
        owner = "namespaces without a claim"
        used = dict(payer.unclaimed.used)
        freed = partial(Payer.with_smaller_claims, amounts=lacking)  # for this request, the effect is the same
    if any(used[name] < amount for name, amount in lacking.items()):
        return None
    text = f"wait until instances of {owner} that hold {amounts_text(lacking)} have gone"
    return Edit(text, [{"action": "wait", "payer": str(denial.stage), "frees": lacking}], payer=freed)


def _less_of_quota(denial: Denial) -> Edit | None:
    if any(figure.used < figure.shortfall for figure in denial.figures):
        return None
    _, limits = _limits_that_fit(denial.figures)
    amounts = " and ".join(use_text(amount, name) for name, amount in denial.lacking.items())
    change = {"action": "wait", "payer": str(denial.stage), "frees": denial.lacking}
    freed = partial(Payer.with_quota, limits=limits)  # for this request, the effect is the same
    return Edit(f"wait until the namespace has given up {amounts}", [change], payer=freed)


def _limits_that_fit(figures: Sequence[DimensionFigure]) -> tuple[dict[str, int], dict[str, int]]:
    """Return the exceeded limits, and what they would have to be."""
    exceeded = [figure for figure in figures if figure.exceeded]
    before = {figure.dimension: int(figure.limit or 0) for figure in exceeded}
    after = {figure.dimension: int(figure.used + figure.requested) for figure in exceeded}
    return before, after


def _limit_field(dimension: str) -> str:
    return f"limit_{dimension}" if dimension in DIMENSIONS else f"limit_resources[{dimension}]"

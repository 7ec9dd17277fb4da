"""Custom resources: counts that an operator declares for a node, and that instances and claims name."""

from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Annotated, Any, Final

from pydantic import BeforeValidator, Field

from fleet.model.body_problems import parsed
from fleet.model.capacity.resources import AMOUNT_MAX, CELL_MEMORY, CORES, HUGE_PAGES, LOCKED_MEMORY
from fleet.model.capacity.supply import Holding, totals_of
from fleet.model.disks import DEFAULT_POOL
from fleet.model.hardware.gpu_inventory import GPUS
from fleet.model.input_errors import Findings, invalid, kind_of, path_part, shown
from fleet.model.scheduling.labels import is_label
from fleet.model.spelling import did_you_mean, nearest
from fleet.model.storage import storage_pools

REQUESTED_MAX: Final = 16
DECLARED_MAX: Final = 64  # on one node, and in one claim
NAME_SYNTAX: Final = "1 to 63 lower-case letters, digits, '.', '_' or '-', starting and ending with a letter or digit"
METRIC: Final = "custom_resources"  # the counts of a node's file, in its samples
# The names of built-in resources, each with the way to ask for it. `_` counts as `-`.
BUILT_IN: Final = {
    **dict.fromkeys(("cpus", "vcpus"), "--cpus (cpus)"),
    **dict.fromkeys(("memory", "memory-mb"), "--memory (memory_mb)"),
    **dict.fromkeys(("disk", "disk-gb"), "--disk (disk_gb)"),
    GPUS: "--gpus (gpus)",
    CORES: "--dedicated (dedicated)",
    HUGE_PAGES: "--huge-pages (huge_pages_mb)",
    **dict.fromkeys(("instances", "demand", CELL_MEMORY, LOCKED_MEMORY), ""),
}
BUILT_IN_WITH_LIMIT: Final = frozenset({GPUS, CORES, HUGE_PAGES})

NameCheck = Callable[[str], str | None]


def is_custom(name: str) -> bool:
    return declared_name_problem(name) is None


def can_have_limit(name: str) -> bool:
    pool = storage_pools.pool_of(name)
    if pool is not None:
        return storage_pools.is_pool_name(pool)
    return name in BUILT_IN_WITH_LIMIT or is_custom(name)


def declared_name_problem(name: str) -> str | None:
    if not is_label(name) or name != name.lower():
        return f"the name {shown(name)} must be {NAME_SYNTAX}"
    return f"{name} is a built-in resource" if name.replace("_", "-") in BUILT_IN else None


def _requested_name_problem(name: str) -> str | None:
    if storage_pools.pool_of(name) is not None:
        return f"{shown(name)} is a storage pool; ask for it with --data-disk (data_disks) or --pool (pool)"
    option = BUILT_IN.get(name.replace("_", "-"))
    return f"{name} is a built-in resource; ask for it with {option}" if option else declared_name_problem(name)


def _limited_name_problem(name: str) -> str | None:
    if storage_pools.pool_of(name) == DEFAULT_POOL:
        return f"the limit of the pool {DEFAULT_POOL} is --disk (limit_disk_gb)"
    return None if can_have_limit(name) else declared_name_problem(name)


def _quota_name_problem(name: str) -> str | None:
    if storage_pools.pool_of(name) is not None:
        return "a quota limits all pools together, with --disk (limit_disk_gb); a claim can limit a single pool"
    return _limited_name_problem(name)


def check_amounts(
    value: Any, path: str, most: int, name_problem: NameCheck, *, removes: bool = False
) -> dict[str, Any]:
    """Check amounts by name, and sort them. If `removes`, an amount may be null."""
    if not isinstance(value, Mapping):
        raise invalid(path, f"must be an object of amounts by name, not {kind_of(value)}")
    if len(value) > most:
        raise invalid(path, f"takes at most {most} resources, not {len(value)}")
    findings = Findings()
    for name, amount in value.items():
        field = f"{path}[{path_part(name)}]"
        problem = name_problem(name) if isinstance(name, str) else f"the name must be a string, not {kind_of(name)}"
        if problem:
            findings.add(field, problem)
        elif type(amount) is not int and not (removes and amount is None):
            findings.add(field, f"must be a whole number, not {kind_of(amount)}")
        elif not 0 <= (amount or 0) <= AMOUNT_MAX:
            findings.add(field, f"must be from 0 to {AMOUNT_MAX}, got {path_part(amount)}")
    findings.finish()
    return dict(sorted(value.items()))


def _checked(path: str, most: int, name_problem: NameCheck, *, removes: bool = False) -> BeforeValidator:
    check = partial(check_amounts, path=path, most=most, name_problem=name_problem, removes=removes)
    return BeforeValidator(partial(parsed, check, path=path))


def without_zeros(amounts: Mapping[str, int | None]) -> dict[str, int]:
    return {name: amount for name, amount in sorted(amounts.items()) if amount}


_Count = Annotated[int, Field(ge=0, le=AMOUNT_MAX)]
Counts = dict[str, _Count]
CountChanges = dict[str, _Count | None]  # null removes the name
Requested = Annotated[Counts, _checked("custom_resources", REQUESTED_MAX, _requested_name_problem)]
# A change may remove all names and set as many others.
RequestedChanges = Annotated[
    CountChanges, _checked("custom_resources", 2 * REQUESTED_MAX, _requested_name_problem, removes=True)
]
DeclaredChanges = Annotated[
    CountChanges, _checked("custom_resources", 2 * DECLARED_MAX, declared_name_problem, removes=True)
]
LimitChanges = Annotated[
    CountChanges, _checked("limit_resources", 2 * DECLARED_MAX, _limited_name_problem, removes=True)
]
QuotaChanges = Annotated[CountChanges, _checked("limit_resources", 2 * DECLARED_MAX, _quota_name_problem, removes=True)]


def merged(before: Mapping[str, int], changes: Mapping[str, int | None], path: str, most: int) -> dict[str, int]:
    """Set some names, and remove those that are None. Raises InvalidRequest if more than `most` would be left."""
    after = {name: amount for name, amount in sorted({**before, **changes}.items()) if amount is not None}
    if len(after) > most:
        raise invalid(path, f"at most {most} resources are allowed; with these changes there would be {len(after)}")
    return after


def resized(before: Mapping[str, int], changes: Mapping[str, int | None]) -> dict[str, int]:
    """Return an instance's amounts after a resize, in which 0 removes a name too."""
    return merged(before, {name: amount or None for name, amount in changes.items()}, "custom_resources", REQUESTED_MAX)


def parse_pairs(pairs: Iterable[str], name_problem: NameCheck = _requested_name_problem) -> dict[str, int]:
    """Read texts such as `licence=4`. Raises ValueError."""
    amounts: dict[str, int] = {}
    for pair in pairs:
        name, _, digits = (part.strip() for part in pair.partition("="))
        if problem := name_problem(name):
            raise ValueError(problem)
        if not (digits.isascii() and digits.isdigit() and len(digits) < 20 and int(digits) <= AMOUNT_MAX):
            raise ValueError(f"{shown(pair.strip())} must be NAME=AMOUNT, with a whole number from 0 to {AMOUNT_MAX}")
        if name in amounts:
            raise ValueError(f"{name} is given twice")
        amounts[name] = int(digits)
    return amounts


def amounts_of(holdings: Iterable[Holding]) -> dict[str, int]:
    """Return the `custom_resources` of a request that has these holdings."""
    return without_zeros(totals_of(holding for holding in holdings if is_custom(holding.name)))


def undeclared(name: str, declared: Iterable[str]) -> str:
    pool = storage_pools.pool_of(name)
    if pool is not None:
        return storage_pools.unknown_pool(pool, declared)
    options = [BUILT_IN[built_in] for built_in in nearest(name, BUILT_IN, 0.8) if BUILT_IN[built_in]]
    return f"no node declares a resource called {name}{did_you_mean(nearest(name, declared) or options[:1])}"

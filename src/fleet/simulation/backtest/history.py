"""The past of a cluster as a list of arrivals, and what the model leaves out of it."""

from bisect import bisect
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final

from fleet.model.capacity.resources import Amounts
from fleet.model.disks import Disk
from fleet.model.request import PlacementRequest, Reason
from fleet.placement.stage import all_strategies
from fleet.simulation.scenario import SECOND_US, KeyedRandom

REPEAT_US: Final = 300 * SECOND_US  # a request with the name of a refused one repeats it within this time
LENDERS_EACH_SIDE: Final = 4
IGNORED: Final = {
    "placement_rules": "placed without their rules",
    "affinity": "placed without their affinity",
    "wait_for_capacity": "asked once: at their real admission, or else at their arrival",
    "sleep_after_idle": "their guests never sleep",
    "fork": "placed like creates, on any node",
    "pin_to_removed_node": "placed without their pin",
    "uninstalled_strategy": "placed with the cluster's strategy",
    "claim": "claims reserve and limit nothing, but what a hard claim or a quota refused stays refused",
    "repeated_refusal": "a repetition of a refused request counts as a request of its own",
    "resize": "these instances keep one size",
    "migrate": "these instances stay where they were placed",
    "evacuate": "these instances stay where they were placed",
    "placement_busy": "left out, because clients repeat them",
    "unreadable": "left out, because this release does not accept them",
}
"""The effect of each feature that the model ignores."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PastRequest:
    at_us: int
    request: PlacementRequest
    name: str = ""
    seed: int = 0  # of its real decision, which breaks ties as that did
    ends_at_us: int | None = None  # None: the instance still exists
    deleting_us: int = 0  # the last part of its life, in which it is charged but its guest no longer runs
    refusal: str = ""  # the code that it really got
    further_gpu_kinds: tuple[str, ...] = ()  # its client tried these next


@dataclass(frozen=True, slots=True, kw_only=True)
class Resident:
    """An instance that no request of the window made: it is older, or was adopted."""

    at_us: int
    request: PlacementRequest
    node: str
    ends_at_us: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class History:
    starts_at_us: int
    ends_at_us: int
    residents: Sequence[Resident]
    requests: Sequence[PastRequest]  # oldest first


def join_attempts(requests: Iterable[PastRequest], ignored: Counter[str]) -> list[PastRequest]:
    """Make one request of a client's attempts with one GPU kind after another. Count the other repetitions."""
    joined: list[PastRequest] = []
    refused: dict[tuple[object, ...], int] = {}  # positions in `joined`
    for past in requests:
        request = past.request
        key = (request.namespace, past.name, _size(request))
        position = refused.pop(key, None) if past.name else None
        if position is not None and past.at_us - joined[position].at_us <= REPEAT_US:
            first = joined[position]
            if request.gpu_kind not in {first.request.gpu_kind, *first.further_gpu_kinds}:
                kinds = (*first.further_gpu_kinds, request.gpu_kind)
                joined[position] = replace(past, request=first.request, further_gpu_kinds=kinds)
                if past.refusal:
                    refused[key] = position
                continue
            ignored["repeated_refusal"] += 1
        if past.refusal:
            refused[key] = len(joined)
        joined.append(past)
    return sorted(joined, key=lambda past: past.at_us)


def lend_lifetimes(requests: Sequence[PastRequest], seed: int) -> list[PastRequest]:
    """Give each refused request the lifetime of a similar admitted one from about the same time.

    Workloads change from hour to hour. Lenders from the whole window made the model refuse too little.
    """
    random = KeyedRandom(seed)
    admitted = [past for past in requests if not past.refusal]
    by_namespace: dict[str | None, list[PastRequest]] = defaultdict(list)
    for past in admitted:
        by_namespace[past.request.namespace].append(past)
    completed = list(requests)
    for index, past in enumerate(requests):
        if not (past.refusal and admitted):
            continue
        pool = by_namespace.get(past.request.namespace, admitted)
        position = bisect(pool, past.at_us, key=lambda other: other.at_us)
        near = pool[max(0, position - LENDERS_EACH_SIDE) : position + LENDERS_EACH_SIDE]
        lenders = [other for other in near if _size(other.request) == _size(past.request)] or near
        lender = lenders[random.below(len(lenders), "lifetime", index)]
        if lender.ends_at_us is not None:
            ends_at_us = past.at_us + lender.ends_at_us - lender.at_us
            completed[index] = replace(past, ends_at_us=ends_at_us, deleting_us=lender.deleting_us)
    return completed


def _size(request: PlacementRequest) -> tuple[Amounts, Amounts, int, tuple[Disk, ...]]:
    return request.amounts(), request.exclusive, request.gpus, request.disks


def ignored_features(request: PlacementRequest, nodes: Collection[str]) -> Iterator[str]:
    """Yield keys of `IGNORED`. `nodes` are the names of the cluster's nodes."""
    present = {
        "placement_rules": request.placement_rules,
        "affinity": request.affinity_spec,
        "wait_for_capacity": request.wait_for_capacity_seconds,
        "sleep_after_idle": request.is_sleepy,
        "fork": request.reason is Reason.FORK,
        "pin_to_removed_node": request.placement.node and request.placement.node not in nodes,
        "uninstalled_strategy": request.strategy and request.strategy not in all_strategies(),
    }
    return (feature for feature, value in present.items() if value)


def as_modelled(request: PlacementRequest, nodes: Collection[str]) -> PlacementRequest:
    """Return a plain create without the features that the model ignores."""
    pin = request.placement.node if request.placement.node in nodes else None
    changes: dict[str, object] = {
        "placement_rules": (),
        "affinity": None,
        "metadata": None,
        "tags": {},
        "reason": Reason.CREATE,
        "instance": None,
        "destinations": None,  # SURVIVE=node stores the nodes that it had not ruled out at that moment
        "placement": request.placement.model_copy(update={"node": pin}),
        "strategy": request.strategy if request.strategy in all_strategies() else "",
    }
    return request.model_copy(update=changes)

"""Remedies: the smallest changes with which a refused request would fit (docs/adr/0012).

A second decision on the same view and seed verifies each remedy. The search is deterministic, so remedies are not
stored. Pairs of changes are tried only if no single change helps, apart from other hardware, waiting and a new node.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass
from itertools import combinations, groupby, islice
from typing import Any, Final, Self

import numpy as np

from fleet.model import storage_pools
from fleet.model.arch import ARM64
from fleet.model.decision import Decision
from fleet.model.disks import DEFAULT_POOL, gb_by_pool
from fleet.model.request import Placement, PlacementRequest, Reason
from fleet.model.resources import CLUSTER_DIMENSIONS, amount_text
from fleet.placement.cluster_view import ClusterView
from fleet.placement.explain import what_if
from fleet.placement.explain.disk_relaxations import other_pools, size_field
from fleet.placement.explain.edits import (
    AMOUNTS,
    FIELD_OF,
    Edit,
    Relaxation,
    amount_change,
    amount_fields,
    amount_of,
    can_shrink,
    change_of,
    in_whole_pages,
    least_usable,
    memory_to_give_up,
    smaller_text,
    updated,
)
from fleet.placement.explain.explanation import (
    amounts_text,
    cheapest,
    counted,
    names_of,
    nearest,
    never_sampled,
    such_as,
)
from fleet.placement.explain.relaxations import Relaxations, any_node
from fleet.placement.explain.resource_relaxations import other_options
from fleet.placement.explain.shortage import page_size_text
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.pipeline import decide, decide_on
from fleet.placement.query import PlacementQuery
from fleet.placement.stages import failure_reserve
from fleet.placement.stages.image import required_cpu_model

REMEDIES_MAX: Final = 8  # not counting other hardware or pools, waiting, a new node and those that are not verified
KIND_MAX: Final = 3  # remedies of one kind
DECISIONS_MAX: Final = 32  # for one refusal
PAIRED_MAX: Final = 24  # relaxations that are tried in pairs
POOLS_TRIED_MAX: Final = 8
RETRY_SECONDS: Final = 60  # by then a node has sent its next sample
Note = Mapping[str, Any]


@dataclass(frozen=True, slots=True)
class Remedy:
    change: tuple[Mapping[str, Any], ...]
    text: str
    node: str | None  # ranks first after the change; None: a new node, or one that lacks a sample or a figure
    nodes: int  # how many fit after the change
    by: str  # caller, operator or time
    advice: str  # `text` without the node that would then fit

    @classmethod
    def of(cls, edits: Sequence[Edit], ranking: Decision | None, *, name_node: bool = True) -> Self:
        """Combine edits that led to `ranking`; None if they led to a new node."""
        changes = tuple(change for edit in edits for change in edit.changes)
        actions = {change["action"] for change in changes if "action" in change}
        by = "time" if actions & {"wait", "retry"} else "operator" if actions else "caller"
        text = " and ".join(edit.text for edit in edits)
        text = text[0].upper() + text[1:]
        advice = f"{text}."
        node = None
        count = 1
        if ranking is not None:
            node = ranking.evidence.names[ranking.ranked_indices[0]]
            count = len(ranking.ranked_indices)
            if name_node:
                text += f": then {node} fits" if count == 1 else f": then {count} nodes fit, such as {node}"
        return cls(change=changes, text=f"{text}.", node=node, nodes=count, by=by, advice=advice)

    def as_dict(self) -> dict[str, Any]:
        return {**asdict(self), "change": list(self.change)}


def remedies(
    request: PlacementRequest, view: ClusterView, seed: int, decision: Decision | None = None
) -> tuple[Remedy, ...]:
    """Return the remedies, smallest first; none if the request fits. Pass `decision` if it is already made."""
    frame = view.frame
    decision = decision or decide_on(request, frame, seed)
    # Only a simulated node would take an unknown image, and it would boot nothing. An unknown resource is a typo.
    is_typo = decision.stage in {"custom_resources", "data_disks", "pool"}
    if not decision.refused or decision.code == "unknown_image" or is_typo:
        return ()
    found = []
    if len(frame):
        options = Relaxations(request, frame)
        found = [*_next_sample(options), *_mount(options), *_RemedySearch(options, decision).run()]
    if not any(change.get("action") == "publish" for remedy in found for change in remedy.change):
        found = [*_first_sample(request, frame, decision), *found]
    # If the request names nodes, a new one is the last resort. A move to a named node omits the instance's
    # constraints, so no new node can be described for it.
    unpin = list(any_node(request, frame).values())
    is_named_move = request.placement.node is not None and request.reason is not Reason.CREATE
    if not (unpin and found) and not is_named_move and (edit := register_node(request, frame, seed)):
        found.append(Remedy.of([*unpin, edit], None))
    return tuple(found)


def _next_sample(options: Relaxations) -> list[Remedy]:
    """No decision can verify these remedies, because the missing figure says whether the request fits."""
    names = names_of(options.frame, options.unmeasured())
    if not names:
        return []
    retry = Edit(
        f"try again in {RETRY_SECONDS} s: a node that may fit is not fully measured",
        [{"action": "retry", "seconds": RETRY_SECONDS}],
    )
    check = Edit(
        f"check the node if that lasts: run `fleet node check` on {such_as(names[0], len(names))}",
        [{"action": "check", "node": names[0]}],
    )
    return [Remedy.of([retry], None), Remedy.of([check], None)]


def _mount(options: Relaxations) -> list[Remedy]:
    """No decision can verify this remedy, because the size of an offline pool is unknown."""
    names = names_of(options.frame, options.lacking_only_a_mount())
    if not names:
        return []
    nodes = options.frame.nodes
    offline = dict(nodes.attributes[nodes.index[names[0]]].offline_pools)
    pools = sorted(offline.keys() & {disk.pool for disk in options.request.disks})
    text = f"bring pool {' and '.join(pools)} online on {names[0]}; `fleet node check` there says what is wrong"
    return [Remedy.of([Edit(text, [{"action": "mount", "node": names[0], "pool": pool} for pool in pools])], None)]


def _first_sample(request: PlacementRequest, frame: FleetColumns, refusal: Decision) -> list[Remedy]:
    """No decision can verify this remedy, because the size of a node is unknown until it has sent a sample."""
    names = names_of(frame, never_sampled(frame))
    if request.placement.node is not None:
        names = [name for name in names if name == request.placement.node]
    elif refusal.stage != "node_state":
        return []
    if not names:
        return []
    edit = Edit(
        f"start sf-resources on {names[0]}, which has sent no sample", [{"action": "publish", "node": names[0]}]
    )
    return [Remedy.of([edit], None)]


@dataclass
class _RemedySearch:
    options: Relaxations
    refusal: Decision
    decisions_left: int = DECISIONS_MAX - 1  # one is reserved for the new node

    def run(self) -> list[Remedy]:
        options = self.options
        frame = self.options.frame
        singles = list(options)
        kinds = [relaxation.kind for relaxation in singles]
        found = self._best(combinations(singles, 1), kinds)
        if not found:
            paired: list[Relaxation] = []
            for kind, same in groupby(singles, lambda relaxation: relaxation.kind):
                paired += islice(same, None if kind == "amount" else KIND_MAX)
            pairs = ((a, b) for a, b in combinations(paired[:PAIRED_MAX], 2) if not a.stages & b.stages)
            found = self._best(pairs, kinds)
        found += self._other_backing()
        if self.refusal.transient and (fit := options.would_fit(wait := options.waiting())).any():
            # Name the same node as the stored hint, if possible.
            at = nearest(self.refusal, options.query, frame)
            if at is None or not fit[at]:
                at = cheapest(frame, fit, np.asarray(wait.cost))
            found += self._verified([wait], at)
        if self.refusal.transient and self.refusal.stage == "failure_reserve":
            lacking = failure_reserve.shortfalls(options.query, frame)
            text = f"wait until instances that hold {amounts_text(lacking)} on schedulable nodes have gone"
            edit = Edit(text, [{"action": "wait", "payer": "cluster", "frees": lacking}])
            ranking = decide_on(options.request, what_if.with_settings(frame, survive="none"), self.refusal.seed)
            found += [] if ranking.refused else [Remedy.of([edit], ranking, name_node=False)]
        return found

    def _other_backing(self) -> list[Remedy]:
        """Other hardware or pools affect many stages, and are few, so each gets a decision without a prediction."""
        request = self.options.request
        found: list[Remedy] = []
        if request.instance is not None:
            return found
        for edits in other_options(request):
            found += self._helping(edits)
            if found:
                break
        if not request.external:
            moves = islice(other_pools(request, self.options.frame), POOLS_TRIED_MAX)
            found += islice(self._helping(moves), KIND_MAX)
        return found

    def _helping(self, edits: Iterable[Edit]) -> Iterator[Remedy]:
        for edit in islice(edits, max(0, self.decisions_left)):
            self.decisions_left -= 1
            decision = decide_on(updated(self.options.request, edit.fields), self.options.frame, self.refusal.seed)
            if not decision.refused:
                yield Remedy.of([edit], decision)

    def _best(self, groups: Iterable[Sequence[Relaxation]], kinds: list[str]) -> list[Remedy]:
        """Verify the groups that are predicted to help, ordered by kind and then by cost."""
        frame = self.options.frame
        candidates = []
        for group in groups:
            if (fit := self.options.would_fit(*group)).any():
                cost = np.zeros(len(frame)) + sum(relaxation.cost for relaxation in group)
                at = cheapest(frame, fit, cost)
                candidates.append((tuple(kinds.index(relaxation.kind) for relaxation in group), cost[at], group, at))
        found: list[Remedy] = []
        shown: Counter[tuple[int, ...]] = Counter()
        for kind, _, group, at in sorted(candidates, key=lambda candidate: candidate[:2]):
            if shown[kind] < KIND_MAX and len(found) < REMEDIES_MAX:
                verified = self._verified(group, at, found)
                found += verified
                shown[kind] += len(verified)
        return found

    def _verified(self, group: Sequence[Relaxation], at: int, smaller: Sequence[Remedy] = ()) -> list[Remedy]:
        """Apply the relaxations for the node at an index and decide again. Return the remedy, or an empty list."""
        request = self.options.request
        frame = self.options.frame
        node = self.options.names[at]
        if len(group) == 1 and (others := self.options.would_fit(*group).sum() - 1):
            node += f" (or one of {others} others)" if others > 1 else " (or one other)"
        edits = [one.edit if isinstance(one.edit, Edit) else one.edit(at, node) for one in group]
        if len(group) > 1 and any(all(_includes(edits, change) for change in remedy.change) for remedy in smaller):
            return []
        for edit in edits:
            request = updated(request, edit.fields)
            frame = edit.fleet(frame) if edit.fleet else frame
        # A lowered amount must be the largest that fits: one more is still refused.
        lowered = [name for edit in edits for name in edit.fields if name in AMOUNTS]
        if any(relaxation.kind == "no_gpus" for relaxation in group):
            lowered.remove("gpus")
        if any(relaxation.kind == "image_disk" for relaxation in group):
            lowered.remove("disk_gb")
        self.decisions_left -= 1 + len(lowered)
        if self.decisions_left < 0 or (decision := decide_on(request, frame, self.refusal.seed)).refused:
            return []
        for name in lowered:
            if not decide_on(updated(request, {name: getattr(request, name) + 1}), frame, decision.seed).refused:
                return []
        return [Remedy.of(edits, decision)]


def _includes(edits: Sequence[Edit], change: Mapping[str, Any]) -> bool:
    """Return whether the edits make this change, or drop a group of rules that contains it."""
    made = [other for edit in edits for other in edit.changes]
    parents = tuple(other["field"] + separator for other in made if "field" in other for separator in ".[")
    return change in made or change.get("field", "").startswith(parents)


def register_node(request: PlacementRequest, frame: FleetColumns, seed: int) -> Edit | None:
    """Describe a new node for the request, if a decision confirms it. Node names in the request are ignored."""
    request = updated(request, {"placement.node": None, "destinations": None})
    lacking = failure_reserve.shortfalls(PlacementQuery.of(request, frame), frame)
    sizes = {name: max(getattr(request, name), lacking.get(name, 0)) for name in CLUSTER_DIMENSIONS}
    node = what_if.new_node(updated(request, sizes), frame)
    if node is None or decide_on(request, what_if.only(node, frame, request), seed).refused:
        return None
    # If the other nodes could not replace the new one, the failure reserve needs a second.
    enough = (n for n in (1, 2) if not decide_on(request, what_if.with_copies(frame, node, n), seed).refused)
    if not (count := next(enough, 0) if lacking else 1):
        return None
    unique = sorted(key for key, value in node.labels.items() if value == what_if.UNIQUE_LABEL)
    pools_gb = gb_by_pool(updated(request, sizes).disks)
    sizes["disk_gb"] = pools_gb.pop(DEFAULT_POOL, 0)
    optional = request.model_dump(
        include={"gpus", "gpu_kind", "gpu_profile", "region", "dedicated", "huge_pages_mb"}
    ) | {
        "labels": {key: value for key, value in sorted(node.labels.items()) if key not in unique},
        "own_labels": unique,
        "arch": node.arch,
        "networks": list(node.offer.networks) if node.offer else [],
        "machine": request.machine if node.offer else "",
        "cpu_model": required_cpu_model(frame) if node.offer and node.arch != ARM64 else None,
        "sleepy_pool": node.sleepy_pool,
        "custom_resources": request.custom_resources,
        "storage_pools": dict(pools_gb),
    }
    shape = sizes | {name: value for name, value in optional.items() if value}
    text = ", ".join(amount_text(shape[name], name, request.gpu_profile) for name in AMOUNTS if shape.get(name))
    if request.gpus and (kind := f"{request.gpu_kind} {request.gpu_profile}".strip()):
        text += f" ({kind})"
    needs = ["these vCPUs in one cell of NODE_DEDICATED_CPUS"] if request.dedicated else []
    if request.threads_per_core:
        needs.append(f"{counted(request.threads_per_core, 'thread')} for each core")
    if request.huge_pages_mb:
        needs.append(f"this memory in {page_size_text(request.huge_pages_mb)} pages of one cell")
    needs += [amount_text(amount, name) for name, amount in request.custom_resources.items()]
    needs += [amount_text(need.amount, need.name) for need in storage_pools.needs_of(request.disks)]
    needs += [f"{name} {shape[name]}" for name in ("region", "arch") if name in shape]
    needs += [f"the machine type {shape['machine']}"] if "machine" in shape else []
    needs += [f"the CPU model {shape['cpu_model']}"] if "cpu_model" in shape else []
    needs += [f"the network {name}" for name in optional["networks"]]
    needs += [f"label {key}={value}" for key, value in optional["labels"].items()]
    needs += [f"a {key} of its own" for key in unique]
    needs += ["the sleepy pool"] if node.sleepy_pool else []
    text += f", with {', '.join(needs)}" if needs else ""
    nodes = "a node" if count == 1 else "two nodes, each"
    return Edit(f"register {nodes} with room for at least {text}", [{"action": "register", "shape": shape}] * count)


def of_refusal(request: PlacementRequest, view: ClusterView, decision: Decision, note: Note) -> Sequence[Remedy]:
    """Return the remedies for any refusal. `note` is the guard's last refusal; it is empty after mere contention."""
    if decision.refused:
        return remedies(request, view, decision.seed, decision)
    if note.get("failing_stage") in {"claim", "cluster"}:
        if any(figure["exceeded"] for figure in note["dimensions"]):
            return _of_payer(request, view, decision, note)
    elif note and request.reason is Reason.FORK:
        # Forks skip the stages, so run them on its node now. Like the guard, ignore the fork's other constraints.
        fields = {"placement_rules": (), "affinity": None, "metadata": None, "region": "", "arch": "", "instance": None}
        pinned = updated(request, {**fields, "reason": Reason.CREATE, "placement": Placement(node=note["node"])})
        decision = decide(pinned, view, decision.seed)
        if decision.refused:
            # A fork has no options: it can neither go elsewhere nor be smaller.
            found = remedies(pinned, view, decision.seed, decision)
            return [remedy for remedy in found if all("action" in change for change in remedy.change)]
    if note.get("failing_stage") == "reserve" and not note["dimensions"]:
        return ()  # it would strand an instance, which no retry changes and no decision can see
    return [Remedy.of([Edit("try again in a second", [{"action": "retry", "seconds": 1}])], decision)]


def _of_payer(request: PlacementRequest, view: ClusterView, ranking: Decision, note: Note) -> list[Remedy]:
    """Decisions do not see the claim or the cluster, so their capacity is checked against the guard's figures."""
    payer = note["failing_stage"]
    found = []
    edits = []
    exceeded = {figure["dimension"]: figure for figure in note["dimensions"] if figure["exceeded"]}
    lacking = {name: int(figure["shortfall"]) for name, figure in exceeded.items()}

    at = view.frame.nodes.index.get(note.get("node", ""), int(ranking.ranked_indices[0]))
    less = _within_payer(request, view.frame, at, payer, exceeded)
    wanted = {name: amount_of(request, name) for name in less}
    if can_shrink(request) and all(less[name] >= least_usable(request, view.frame, name) for name in less):
        smaller = decide(updated(request, amount_fields(less)), view, ranking.seed)
        if not smaller.refused:
            text = " and ".join(smaller_text(request, name, less[name]) for name in less)
            changes = [amount_change(name, wanted[name], less[name]) for name in less]
            found.append(Remedy.of([Edit(f"ask for {text}", changes)], smaller))

    unclaimed = note.get("unclaimed", ())
    free = {one["dimension"]: one["limit"] - one["used"] for one in unclaimed if one["limit"] is not None}
    is_reserved = any(name in CLUSTER_DIMENSIONS for name in lacking)  # a quota on a resource reserves nothing
    can_grow = not is_reserved or (unclaimed and all(lacking.get(name, 0) <= free[name] for name in free))
    if payer == "claim" and can_grow:
        limits = [(name, int(one["limit"]), int(one["limit"]) + lacking[name]) for name, one in exceeded.items()]
        text = " and ".join(f"from {old} to {amount_text(new, name)}" for name, old, new in limits)
        why = ": the cluster has that much unclaimed" if is_reserved else ""
        changes = [{"action": "grow-claim", **change_of(_limit_field(name), old, new)} for name, old, new in limits]
        edits.append(Edit(f"grow the namespace's claim {text}{why}", changes))
    if payer == "cluster" and all(note.get("idle", {}).get(name, 0) >= lacking[name] for name in lacking):
        text = f"shrink or delete claims by {amounts_text(lacking)}: that much of what they reserve is not used"
        edits.append(Edit(text, [{"action": "shrink-claims", "frees": lacking}]))
    if all(figure["requested"] <= figure["limit"] for figure in exceeded.values()):
        owner = "the namespace" if payer == "claim" else "namespaces without a claim"
        text = f"wait until instances of {owner} that hold {amounts_text(lacking)} have gone"
        edits.append(Edit(text, [{"action": "wait", "payer": payer, "frees": lacking}]))
    found += [Remedy.of([edit], ranking, name_node=False) for edit in edits]

    # A new node adds to the cluster's capacity, wherever the instance then runs.
    if payer == "cluster":
        larger = updated(
            request, amount_fields({name: max(amount_of(request, name), lacking[name]) for name in lacking})
        )
        if edit := register_node(larger, view.frame, ranking.seed):
            found.append(Remedy.of([edit], None))
    return found


def _within_payer(
    request: PlacementRequest, frame: FleetColumns, at: int, payer: str, exceeded: Mapping[str, Note]
) -> dict[str, int]:
    """Return the largest amounts that the payer admits. A limit and a quota can both bound the vCPUs, or the memory."""
    amounts: dict[str, int] = {}
    for dimension, figure in exceeded.items():
        excess = int(figure["shortfall"])
        if request.reason is not Reason.CREATE:
            # The guard ignores a dimension that does not grow, even if the payer is over its limit.
            excess = min(excess, int(figure["requested"]))
        name = FIELD_OF.get(dimension) or size_field(request, frame, dimension, excess)
        if name == "memory_mb" and payer == "cluster":
            query = PlacementQuery.of(request, frame)
            excess = memory_to_give_up(query, frame, lacking_mb=excess, taken_mb=int(figure["requested"]), at=at)
        amount = amount_of(request, name) - excess
        if dimension == "disk_gb" and not figure["requested"]:  # its disks are in other pools, so no size helps
            amount = 0
        if name == "memory_mb":
            amount = in_whole_pages(request, amount)
        amounts[name] = min(amount, amounts.get(name, amount))
    return amounts


def _limit_field(dimension: str) -> str:
    return f"limit_{dimension}" if dimension in CLUSTER_DIMENSIONS else f"limit_resources[{dimension}]"

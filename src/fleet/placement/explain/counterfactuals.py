"""Remedies: the smallest changes with which a refused request would fit (docs/adr/0012).

`rehearse` verifies each remedy. If a change finds a node but leaves another obstacle, the remedy removes that too.
Pairs of changes for the nodes are tried only if no single change helps, apart from other hardware, waiting and a new
node.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from functools import cached_property, partial
from itertools import combinations, groupby, islice, pairwise
from typing import Any, Final, Self

import numpy as np

from fleet.model.capacity.admission import NAMESPACE_STAGES, PAYER_STAGES, Stage
from fleet.model.capacity.payer import Payer
from fleet.model.request import Placement, PlacementRequest, Reason
from fleet.model.scheduling.decision import Decision
from fleet.placement.cluster_view import ClusterView
from fleet.placement.explain import payer_edits, what_if
from fleet.placement.explain.command import Command
from fleet.placement.explain.disk_relaxations import other_pools
from fleet.placement.explain.edits import (
    AMOUNTS,
    Edit,
    Relaxation,
    amount_of,
    in_whole_pages,
    lowering,
    updated,
)
from fleet.placement.explain.explanation import (
    amounts_text,
    cheapest,
    names_of,
    nearest,
    never_sampled,
    such_as,
)
from fleet.placement.explain.new_nodes import register_nodes
from fleet.placement.explain.rehearsal import Scenario, Verdict, rehearse
from fleet.placement.explain.relaxations import Relaxations, any_node, setting
from fleet.placement.explain.resource_relaxations import other_options
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.pipeline import decide_on
from fleet.placement.stages import failure_reserve

REMEDIES_MAX: Final = 8  # not counting other hardware or pools, waiting, a new node and those that are not verified
KIND_MAX: Final = 3  # remedies of one kind
DECISIONS_MAX: Final = 32  # for one refusal, to find nodes
FURTHER_REHEARSALS_MAX: Final = 64  # to remove the obstacles that no decision sees
OBSTACLES_MAX: Final = 4  # of that kind, in one remedy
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
        by = "time" if actions & {"wait", "retry"} else "operator" if actions - {"unpin"} else "caller"
        text = edits[0].text
        for earlier, edit in pairwise(edits):
            text += ", and " if earlier.actions & {"register", "shrink-claims"} else " and "
            text += edit.text.removeprefix("ask for ") if earlier.lowers and edit.lowers else edit.text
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
    """Return the remedies that a cluster view alone can show. Pass `decision` if it is already made."""
    scenario = Scenario(request=request, frame=view.frame, seed=seed)
    verdict = rehearse(scenario) if decision is None else Verdict(decision, None)
    return search(scenario, Command.of(request, view.frame), verdict)


def of_refusal(scenario: Scenario, command: Command, note: Note) -> Sequence[Remedy]:
    """Return the remedies for a real refusal. `note` is the guard's last refusal; it is empty after mere contention."""
    verdict = rehearse(scenario)
    if note and scenario.request.reason is Reason.FORK and note.get("failing_stage") not in PAYER_STAGES:
        # Forks skip the stages, so run them on its node now. Like the guard, ignore the fork's other constraints.
        fields = {"placement_rules": (), "affinity": None, "metadata": None, "region": "", "arch": "", "instance": None}
        as_create = {**fields, "reason": Reason.CREATE, "placement": Placement(node=note["node"])}
        pinned = replace(scenario, request=updated(scenario.request, as_create))
        on_its_node = rehearse(pinned)
        if on_its_node.decision.refused:
            # A fork has no options: it can neither go elsewhere nor be smaller.
            found = search(pinned, command, on_its_node)
            return [remedy for remedy in found if all("action" in change for change in remedy.change)]
    if verdict.is_admitted:
        return [Remedy.of([Edit("try again in a second", [{"action": "retry", "seconds": 1}])], verdict.decision)]
    return search(scenario, command, verdict)


def search(scenario: Scenario, command: Command, verdict: Verdict) -> tuple[Remedy, ...]:
    """Return the remedies for the scenario's verdict, smallest first; none if the request is admitted."""
    request = scenario.request
    frame = scenario.frame
    decision = verdict.decision
    # Only a simulated node would take an unknown image, and it would boot nothing. An unknown resource is a typo.
    is_typo = decision.stage in {"custom_resources", "data_disks", "pool"}
    if verdict.is_admitted or verdict.survival.is_late or decision.code == "unknown_image" or is_typo:
        return ()
    found = []
    if not decision.refused:
        found = _RemedySearch(scenario, command, verdict).past_guards()
    elif len(frame):
        for_nodes = _RemedySearch(scenario, command, verdict)
        found = [*_next_sample(for_nodes.options), *_mount(for_nodes.options), *for_nodes.past_stages()]
    is_awaited = any(change.get("action") == "publish" for remedy in found for change in remedy.change)
    if decision.refused and not is_awaited:
        found = [*_first_sample(request, frame, decision), *found]
    return (*_minimal(found), *_new_nodes(scenario, command, verdict, found))


def _minimal(found: Sequence[Remedy]) -> list[Remedy]:
    """A change for a second obstacle may remove the first too. Leave out the remedies that contain another."""

    def contains(remedy: Remedy, other: Remedy) -> bool:
        return all(change in remedy.change for change in other.change)

    kept: list[Remedy] = []
    for remedy in found:
        if not any(contains(remedy, other) for other in kept):
            kept = [*(other for other in kept if not contains(other, remedy)), remedy]
    return kept


def _new_nodes(scenario: Scenario, command: Command, verdict: Verdict, found: Sequence[Remedy]) -> list[Remedy]:
    request = scenario.request
    if verdict.denial and verdict.denial.stage in NAMESPACE_STAGES and any(remedy.by != "time" for remedy in found):
        return []
    unpin = [edit for edit in any_node(request, scenario.frame).values() if command.allows(edit)]
    edits = []
    if not verdict.decision.refused or verdict.decision.stage == "failure_reserve":
        may_go_there = command.can_move and not unpin and scenario.frame.config.survive == "node"
        edits = register_nodes(scenario, goes_there=may_go_there)
    elif command.can_move and not unpin:
        edits = register_nodes(scenario, goes_there=True)
    # If the request names nodes, a new one is the last resort.
    if command.can_move and unpin and not edits and not found:
        elsewhere = register_nodes(scenario.after(unpin), goes_there=True)
        edits = [*unpin, *elsewhere] if elsewhere else []
    return [Remedy.of(edits, None)] if edits else []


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
    scenario: Scenario
    command: Command
    verdict: Verdict
    decisions_left: int = DECISIONS_MAX - 1  # one is reserved for the new node
    rehearsals_left: int = FURTHER_REHEARSALS_MAX

    @cached_property
    def options(self) -> Relaxations:
        return Relaxations(self.scenario.request, self.scenario.frame)

    @property
    def refusal(self) -> Decision:
        return self.verdict.decision

    def past_guards(self) -> list[Remedy]:
        """Nodes have room, but the payer or the proof of `SURVIVE=node` refuses."""
        found = []
        for way in (self._asking_less, self._by_operator, self._waiting):
            if edits := way(self.scenario, self.verdict):
                found += self._completed(edits, name_node=not edits[0].actions)
        return found + self._other_backing()

    def past_stages(self) -> list[Remedy]:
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
        if options.query.must_stay and not any(remedy.by == "caller" for remedy in found):
            # No relaxation shrinks a disk of an existing instance, because most hold data.
            less = self._asking_less(self.scenario, self.verdict)
            found = [*self._completed(less), *found] if less else found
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
            edit = Edit(
                text,
                [{"action": "wait", "payer": "cluster", "frees": lacking}],
                fleet=partial(what_if.with_settings, survive="none"),
                payer=partial(Payer.with_total, added=lacking),
            )
            found += self._completed([edit], name_node=False)
        return found

    def _other_backing(self) -> list[Remedy]:
        """Other hardware or pools affect many stages, and are few, so each gets a decision without a prediction."""
        request = self.scenario.request
        found: list[Remedy] = []
        if request.instance is not None:
            return found
        for edits in other_options(request):
            found += self._helping(edits)
            if found:
                break
        if not request.external:
            moves = islice(other_pools(request, self.scenario.frame), POOLS_TRIED_MAX)
            found += islice(self._helping(moves), KIND_MAX)
        return found

    def _helping(self, edits: Iterable[Edit]) -> Iterator[Remedy]:
        for edit in islice(edits, max(0, self.decisions_left)):
            self.decisions_left -= 1
            # Where a guard has refused, a change that leaves its obstacle is of no use.
            yield from self._completed([edit], obstacles_max=OBSTACLES_MAX if self.refusal.refused else 0)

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
        node = self.options.names[at]
        is_only_obstacle = self.scenario.survival is None or self.scenario.frame.config.survive == "none"
        if len(group) == 1 and is_only_obstacle and (others := self.options.would_fit(*group).sum() - 1):
            node += f" (or one of {others} others)" if others > 1 else " (or one other)"
        edits = [one.edit if isinstance(one.edit, Edit) else one.edit(at, node) for one in group]
        if len(group) > 1 and any(all(_includes(edits, change) for change in remedy.change) for remedy in smaller):
            return []
        if not all(map(self.command.allows, edits)):
            return []
        lowered = [edit.lowers for edit in edits if edit.lowers and edit.lowers[0] in AMOUNTS]
        self.decisions_left -= 1 + len(lowered)
        if self.decisions_left < 0:
            return []
        # A lowered amount must be the largest that fits: one more is still refused.
        for name, amount in lowered:
            larger = self.scenario.after([*edits, lowering(self.scenario.request, name, amount + 1)])
            if not decide_on(larger.request, larger.frame, larger.seed).refused:
                return []
        return self._completed(edits)

    def _completed(
        self, edits: Sequence[Edit], *, name_node: bool = True, obstacles_max: int = OBSTACLES_MAX
    ) -> list[Remedy]:
        """Add edits until the request is admitted, by the same party if possible. Return the remedy, or nothing."""
        actions = {action for edit in edits for action in edit.actions}
        ways = [self._by_operator, self._asking_less] if actions else [self._asking_less, self._by_operator]
        start = self.scenario
        if "wait" in actions:
            ways.insert(0, self._waiting)
            start = replace(start, survival=None)  # fleet cannot know which instances will have gone
        scenario = start.after(edits)
        verdict = rehearse(scenario)
        for _ in range(obstacles_max):
            if verdict.is_admitted or verdict.decision.refused or verdict.survival.is_late:
                break
            further = next(filter(None, (way(scenario, verdict) for way in ways)), None)
            if further is None:
                break
            lowered = {edit.lowers[0] for edit in further if edit.lowers}
            edits = [*(edit for edit in edits if not edit.lowers or edit.lowers[0] not in lowered), *further]
            scenario = start.after(edits)
            verdict = rehearse(scenario)
        if not verdict.is_admitted or not scenario.request.memory_mb:  # larger pages can round it down to nothing
            return []
        if any(edit.lowers for edit in edits) and self.command.changes_nothing(scenario.request):
            return []
        return [Remedy.of([self._as_typed(edit) for edit in edits], verdict.decision, name_node=name_node)]

    def _asking_less(self, scenario: Scenario, verdict: Verdict) -> list[Edit]:
        request = self.scenario.request
        if verdict.denial:
            amounts = payer_edits.affordable(scenario, self.command, verdict.at, verdict.denial)
            return [lowering(request, name, amount) for name, amount in amounts.items()]

        def smaller(name: str, amount: int) -> Edit:
            return lowering(request, name, in_whole_pages(scenario.request, amount) if name == "memory_mb" else amount)

        def is_admitted(name: str, amount: int) -> bool:
            self.rehearsals_left -= 1
            changed = scenario.after([smaller(name, amount)])
            return changed.request.memory_mb > 0 and rehearse(changed).is_admitted

        for name, least in self.command.least.items():
            wanted = amount_of(scenario.request, name)
            if self.rehearsals_left <= wanted.bit_length():
                continue
            largest = payer_edits.bisect_largest(partial(is_admitted, name), least, wanted - 1)
            if largest is not None:
                return [smaller(name, largest)]
        return []

    def _by_operator(self, scenario: Scenario, verdict: Verdict) -> list[Edit]:
        denial = verdict.denial
        if denial is None or denial.stage is Stage.RESERVE:
            return [setting("SURVIVE", "node", "none")]
        return payer_edits.by_operator(scenario, verdict.at, denial)

    def _waiting(self, scenario: Scenario, verdict: Verdict) -> list[Edit]:
        if scenario.payer is None or verdict.denial is None or verdict.denial.stage is Stage.RESERVE:
            return []
        edit = payer_edits.waiting(scenario.payer, verdict.denial)
        return [edit] if edit else []

    def _as_typed(self, edit: Edit) -> Edit:
        offset_mb = self.command.memory_offset_mb
        if not offset_mb or edit.lowers is None or edit.lowers[0] != "memory_mb":
            return edit
        typed = updated(self.scenario.request, {"memory_mb": self.scenario.request.memory_mb + offset_mb})
        return lowering(typed, "memory_mb", edit.lowers[1] + offset_mb)


def _includes(edits: Sequence[Edit], change: Mapping[str, Any]) -> bool:
    """Return whether the edits make this change, or drop a group of rules that contains it."""
    made = [other for edit in edits for other in edit.changes]
    parents = tuple(other["field"] + separator for other in made if "field" in other for separator in ".[")
    return change in made or change.get("field", "").startswith(parents)

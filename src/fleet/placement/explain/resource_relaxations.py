"""The relaxations that concern cores, huge pages, locked memory, devices and custom resources."""

from collections.abc import Iterator
from functools import partial

import numpy as np

from fleet.model.capacity.resources import HUGE_PAGES, LOCKED_MEMORY
from fleet.model.capacity.supply import Declarer, Need
from fleet.model.hardware.hardware import PAGE_SIZES_MB, locked_mb_of
from fleet.model.request import PlacementRequest
from fleet.placement import locked_memory, stocks
from fleet.placement.columns import Ints, Mask
from fleet.placement.explain import what_if
from fleet.placement.explain.edits import (
    Edit,
    Relaxation,
    amount_change,
    can_shrink,
    change_of,
    in_whole_pages,
    lowering,
)
from fleet.placement.explain.shortage import page_size_text
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.query import PlacementQuery
from fleet.placement.stages import resources


def stage_of(need: Need) -> str:
    """Each need counts as a stage of its own, so that two smaller amounts can combine."""
    return f"{resources.NAME} {need.name}"


def of_named(query: PlacementQuery, frame: FleetColumns, need: Need, most: Ints) -> Iterator[Relaxation]:
    """Ask for fewer devices or less of a custom resource, or declare more of the latter."""
    name = need.name
    lacking = need.amount - most
    has_enough = lacking <= 0
    declaring = frame.supplies.declaring(name)

    def less(at: int, _node: str) -> Edit:
        return lowering(query.request, name, int(most[at]))

    def more(at: int, node: str) -> Edit:
        (figure,) = stocks.figures(query, frame, [need], at)
        before = int(figure.limit or 0)
        after = before + int(figure.shortfall)
        text = f"raise {name} of {node} from {before} to {after}"
        if not declaring[at]:
            text = f"declare {after} {name} on {node}"
        change = {"action": "update", "node": frame.nodes.names[at], **amount_change(name, before, after)}
        supplies = stocks.of_node(frame, at).supplies_for(need)
        if any(supply.declared_by == Declarer.NODE for supply in supplies):  # the API would refuse the update
            text += " in its NODE_CUSTOM_RESOURCES"
            change["action"] = "edit-file"
        fleet = partial(what_if.with_total, at=at, name=name, total=after)
        return Edit(f"{text} (if it has that much)", [change], fleet=fleet)

    if can_shrink(query.request):
        yield Relaxation("amount", {stage_of(need)}, has_enough, less, lacking / need.amount)
    if frame.supplies.passing_through(name).any():  # no setting adds a device
        return
    # Most nodes that declare none have none, so a new count is suggested only for the node that the request names.
    may_have = declaring | frame.mask(query.pin) if query.pin >= 0 else declaring
    yield Relaxation("count", {stage_of(need)}, has_enough | ~may_have, more, lacking / need.amount)


def largest_size(query: PlacementQuery, frame: FleetColumns, need: Need, most: Ints) -> Ints:
    """Return the most vCPUs or memory that a built-in need allows on each node, which has `most` of it."""
    if need.resource == HUGE_PAGES:
        return in_whole_pages(query.request, most)
    if need.name != LOCKED_MEMORY:
        return most
    held_mb = np.zeros(len(frame), dtype=np.int64)
    locked_mb = np.zeros(len(frame), dtype=np.int64)
    if query.resize_home >= 0:
        held_mb[query.resize_home] = frame.instances[query.request.instance or ""].amounts.memory_mb
        locked_mb[query.resize_home] = locked_mb_of(query.holdings)

    def fits_lowered_limit(memory_mb: Ints) -> Mask:
        added_mb = np.maximum(memory_mb + frame.config.instance_overhead_mb - held_mb, 0)
        lost_mb = locked_memory.lost_with(frame, np.maximum(memory_mb - locked_mb, 0))
        return np.asarray(added_mb + lost_mb <= np.maximum(frame.headroom_memory, 0))

    within_limit = locked_memory.bisect_largest(fits_lowered_limit, np.minimum(most, need.amount))
    return np.where(stocks.applying(frame, need), within_limit, most)


def other_options(request: PlacementRequest) -> list[list[Edit]]:
    """Return the other ways to back a new guest. Those of the second list change more."""

    def edit(text: str, **fields: int) -> Edit:
        changes = [change_of(name, getattr(request, name), value) for name, value in fields.items()]
        return Edit(text, changes, fields)

    single = []
    if request.huge_pages_mb:
        for size_mb in PAGE_SIZES_MB:
            if size_mb != request.huge_pages_mb and request.memory_mb % size_mb == 0:
                sizes = f"{page_size_text(size_mb)} instead of {page_size_text(request.huge_pages_mb)}"
                single.append(edit(f"ask for huge pages of {sizes}", huge_pages_mb=size_mb))
        single.append(edit("ask for no huge pages", huge_pages_mb=0))
    if request.dedicated:
        single.append(edit("ask for no dedicated cores", dedicated=False))
    if request.dedicated and request.huge_pages_mb:
        return [single, [edit("ask for neither dedicated cores nor huge pages", dedicated=False, huge_pages_mb=0)]]
    return [single]

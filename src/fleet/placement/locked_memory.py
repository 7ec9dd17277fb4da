"""What locked memory does to the memory limits, for the code that counts, plans or looks for a smaller size."""

from collections.abc import Callable, Sequence

import numpy as np

from fleet.model.capacity.capacity import lost_overcommit_mb
from fleet.model.capacity.resources import LOCKED_MEMORY
from fleet.model.capacity.supply import Need
from fleet.model.hardware.hardware import locked_mb_of
from fleet.placement import stocks
from fleet.placement.columns import UNLIMITED, Ints, Mask
from fleet.placement.fleet_columns import FleetColumns


def lost_so_far(frame: FleetColumns) -> Ints:
    """Return by how much each node's guests have lowered its memory limit."""
    if not frame.supplies.by_node:
        return np.zeros(len(frame), dtype=np.int64)
    lost = lost_overcommit_mb(frame.supplies.used(LOCKED_MEMORY), frame.config.ram_overcommit_ratio)
    return np.where((frame.limits[1] > 0) & (frame.limits[1] != UNLIMITED), lost, 0)


def limits_when_empty(frame: FleetColumns) -> Ints:
    """Return `frame.limits` as they would be without any guest."""
    limits = frame.limits.copy()
    limits[1] += lost_so_far(frame)
    return limits


def lost_at_most(frame: FleetColumns, needs: Sequence[Need]) -> int:
    """Return the most that a guest lowers the limit of any node by, whatever else is locked there."""
    return lost_overcommit_mb(locked_mb_of(stocks.relevant(frame, needs)), frame.config.ram_overcommit_ratio)


def lost_with(frame: FleetColumns, added_mb: Ints) -> Ints:
    """Return how far each limit would fall if that much more were locked on its node."""
    ratio = frame.config.ram_overcommit_ratio
    locked_mb = frame.supplies.used(LOCKED_MEMORY)
    return lost_overcommit_mb(locked_mb + added_mb, ratio) - lost_overcommit_mb(locked_mb, ratio)


def bisect_largest(fits: Callable[[Ints], Mask], at_most: Ints) -> Ints:
    """Return for each node the largest number that fits, or 0. The loss is rounded, so a division would be inexact."""
    low = np.zeros_like(at_most)
    high = np.maximum(at_most, 0)
    while (low < high).any():
        middle = (low + high + 1) // 2
        fitting = fits(middle)
        low = np.where(fitting, middle, low)
        high = np.where(fitting, high, np.maximum(low, middle - 1))
    return low

"""The real detector and relief planner on a simulated clock, without a ledger. All loads are simulated.

Nodes have 32 threads and about 20 guests. At the daily peak, they are 60 to 80 % busy, and 70 % on average. Each
guest's demand has a noise of 25 % that lasts about ten minutes. In a burst, random guests of one node use all their
vCPUs for two hours, wherever they move: as many as it takes to ask for 110 to 200 % of the node.
"""

import math
from collections import defaultdict
from dataclasses import replace
from functools import cache
from random import Random

import numpy as np

from fleet.measure.simulated_load import share_cpus
from fleet.model.nodes import pressure
from fleet.placement.moves import relief
from fleet.placement.moves.cpu_demand import Reading
from fleet.placement.moves.layout import Layout
from fleet.services.tasks.steps import COPIED_MB_PER_SECOND, SET_UP_SECONDS
from tests.benchmarks.figures import Figure
from tests.support.placement.move_planning import World, request_for

THREADS = 32
DAY = 1440  # the clock counts minutes
BURST_MINUTES = 120
BURSTS_PER_DAY = 12
STARVED_FROM = 0.1  # a guest is starved while it waits for more than this part of its demand

_request = cache(request_for)


class Week:
    """Equal seeds give equal demands, with and without relief."""

    def __init__(self, *, bursts: bool, relieve: bool, nodes: int = 200, days: int = 7, seed: int = 1) -> None:
        self._random = Random(seed)
        self._noise_source = np.random.default_rng(seed)
        self._relieve = relieve
        self._minutes = days * DAY
        self._world = World()
        self._guests: dict[str, dict[str, int]] = {}  # by node and uuid: the guest's position in the arrays
        self._peaks = np.concatenate([self._add_node() for _ in range(nodes)])
        self._cpus = np.array([resident.request.cpus for resident in self._world.residents.values()])
        self._first_guests = [list(guests.values()) for guests in self._guests.values()]
        self._noise = np.zeros(len(self._cpus))
        self._busy_until = np.zeros(len(self._cpus))
        self._bursts = set(self._random.sample(range(self._minutes), BURSTS_PER_DAY * days if bursts else 0))
        self._states = defaultdict(dict)
        self._left_at = defaultdict(lambda: -DAY)
        self._under_way = {}  # by move: when it ends
        self.moved_at = defaultdict(list)  # by uuid
        self.starved_minutes = 0
        self.waited_minutes = 0.0

    def _add_node(self) -> np.ndarray:
        """Return the demands of its guests at the peak."""
        node = self._world.add_node(3 * THREADS, 512 * 1024, 10**6, storage="nfs")
        self._guests[node] = {}
        weights = []
        committed = 0
        while committed < 72:
            cpus = self._random.choice((1, 2, 4, 8))
            uuid = self._world.add(node, _request(cpus, cpus * self._random.choice((2048, 4096, 8192))))
            self._guests[node][uuid] = len(self._world.residents) - 1
            weights.append(cpus * self._random.uniform(0.1, 1))
            committed += cpus
        return np.array(weights) / sum(weights) * THREADS * self._random.uniform(0.6, 0.8)

    def run(self) -> "Week":
        for minute in range(self._minutes):
            demands = self._demands(minute).tolist()
            for node in self._guests:
                self._sample(node, demands)
            if self._under_way:
                self._end_moves(minute)
            elif self._relieve and any(pressure.causes_of(state) for state in self._states.values() if state):
                self._start_moves({node: self._reading(node, demands, minute) for node in self._guests}, minute)
        return self

    def _demands(self, minute: int) -> np.ndarray:
        self._noise = 0.9 * self._noise + self._noise_source.normal(0, 0.25 * math.sqrt(1 - 0.9**2), len(self._cpus))
        of_peak = 0.7 - 0.3 * math.cos(2 * math.pi * minute / DAY)
        demands = np.clip(self._peaks * of_peak * (1 + self._noise), 0, self._cpus)
        if minute in self._bursts:
            guests = self._random.choice(self._first_guests)
            lacking = THREADS * self._random.uniform(1.1, 2) - demands[guests].sum()
            for guest in self._random.sample(guests, len(guests)):
                if lacking > 0:
                    self._busy_until[guest] = minute + BURST_MINUTES
                    lacking -= self._cpus[guest] - demands[guest]
        return np.where(self._busy_until > minute, self._cpus, demands)

    def _sample(self, node: str, demands: list[float]) -> None:
        """The guests of a simulated node all wait for the same part of their demand, so their sum is enough."""
        guests = self._guests[node].values()
        load, _ = share_cpus(THREADS, {"all": sum(map(demands.__getitem__, guests))})
        self._states[node] = pressure.advance(self._states[node], load, 60, self._world.config)
        self.waited_minutes += load.guests_cpu_wait
        if load.guests_cpu_wait > STARVED_FROM * (load.guests_cpu_use + load.guests_cpu_wait):
            self.starved_minutes += len(guests)

    def _reading(self, node: str, demands: list[float], minute: int) -> Reading:
        load, guests = share_cpus(THREADS, {uuid: demands[at] for uuid, at in self._guests[node].items()})
        return Reading(
            load=load,
            guests=guests,
            pressure=pressure.causes_of(self._states[node]),
            is_settling=60 * (minute - self._left_at[node]) < relief.SETTLE_SECONDS,
        )

    def _start_moves(self, readings: dict[str, Reading], minute: int) -> None:
        world = self._world
        residents = dict(world.residents)
        for uuid, times in self.moved_at.items():
            rest_seconds = relief.rest_seconds(len(times), world.config.rebalance_rest_seconds)
            residents[uuid] = replace(residents[uuid], movable=60 * (minute - times[-1]) >= rest_seconds)
        planner = relief.ReliefPlanner(Layout(world.frame(), residents.values()), readings)
        free_at = defaultdict(lambda: minute)  # a destination takes one guest at a time
        for move in planner.plan(max_moves=relief.AUTOMATIC_MOVES_MAX, rounds=1).moves:
            seconds = SET_UP_SECONDS + residents[move.instance].request.memory_mb / COPIED_MB_PER_SECOND
            free_at[move.destination] += seconds / 60
            self._under_way[move] = free_at[move.destination]

    def _end_moves(self, minute: int) -> None:
        for move in [move for move, ends_at in self._under_way.items() if ends_at <= minute]:
            self._left_at[move.source] = self._under_way.pop(move)
            self._world = self._world.after(move.instance, move.destination)
            self._guests[move.destination][move.instance] = self._guests[move.source].pop(move.instance)
            self.moved_at[move.instance].append(minute)

    @property
    def moves(self) -> int:
        return sum(map(len, self.moved_at.values()))

    @property
    def most_moves_in_a_day(self) -> int:
        days = (
            [at for at in times if first <= at < first + DAY] for times in self.moved_at.values() for first in times
        )
        return max(map(len, days), default=0)


def quiet_week() -> list[Figure]:
    week = Week(bursts=False, relieve=True).run()
    return [
        Figure(name="relief, 200 simulated nodes, a week without bursts", value=week.moves, unit="moves", at_most=0)
    ]


def week_with_bursts(**size: int) -> list[Figure]:
    without = Week(bursts=True, relieve=False, **size).run()
    week = Week(bursts=True, relieve=True, **size).run()
    name = "relief, 200 simulated nodes, a week with bursts"
    return [
        Figure(
            name=f"{name}, less starved guest time",
            value=100 * (1 - week.starved_minutes / without.starved_minutes),
            unit="%",
            at_least=80,
            detail=f"{week.starved_minutes:,} against {without.starved_minutes:,} minutes, with {week.moves} moves",
        ),
        Figure(name=f"{name}, less CPU wait", value=100 * (1 - week.waited_minutes / without.waited_minutes), unit="%"),
        Figure(name=f"{name}, most moves of a guest in a day", value=week.most_moves_in_a_day, unit="moves", at_most=2),
    ]

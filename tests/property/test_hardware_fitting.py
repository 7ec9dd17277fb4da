"""The fitting function and the stage against a search over all sets of CPUs and devices of small hosts."""

import itertools
import random
from collections import Counter

import pytest

from fleet.model.capacity.stock import Stock
from fleet.model.capacity.supply import Supply
from fleet.model.config.cluster_config import ClusterConfig
from fleet.model.hardware.hardware import Assignment, CellOffer, DeviceGroup, HardwareOffer, PagePool, PciDevice
from fleet.model.nodes.node import NodeRecord
from fleet.model.request import PlacementRequest
from fleet.placement import stocks
from fleet.placement.fleet_columns import FleetColumns
from tests.support.scale.sizes import sized


def subsets(items):
    return itertools.chain.from_iterable(itertools.combinations(items, size) for size in range(len(items) + 1))


class Host:
    """Knows its hardware and its guests, but nothing of supplies and needs."""

    def __init__(self, rng, threads):
        cpus = iter(rng.sample(range(120), 40))  # with gaps, and with siblings far apart
        addresses = (f"0000:{bus:02x}:00.0" for bus in itertools.count())

        def groups():
            sizes = rng.choices((1, 1, 2), k=rng.randint(0, 2))
            members = ([PciDevice(next(addresses), "8086:154c") for _ in range(size)] for size in sizes)
            return tuple(DeviceGroup("nic", tuple(devices)) for devices in members)

        cells = [
            CellOffer(
                number=number,
                memory_mb=rng.randint(1, 6) * 1024,
                cores=tuple(tuple(sorted(itertools.islice(cpus, threads))) for _ in range(rng.randint(0, 3))),
                pools=(PagePool(2, rng.randint(0, 4) * 512), PagePool(1024, rng.randint(0, 3))),
                groups=groups(),
            )
            for number in rng.sample(range(5), rng.randint(1, 3))
        ]
        self.offer = HardwareOffer(cells=tuple(cells), groups=groups())
        self.lockable_mb = rng.randint(2, 8) * 1024
        self.guests = []  # each with its request and its assignment

    def free_cores(self, cell):
        taken = {cpu for _, given in self.guests for cpu in given.cpus}
        return sorted(core for core in cell.cores if taken.isdisjoint(core))

    def loss(self, cell, request):
        """Whether a dedicated guest stands in the way of a free device there; then the free cores."""
        free_groups = set(cell.groups) - {group for _, given in self.guests for group in given.groups}
        return bool(free_groups) and not request.custom_resources.get("nic"), len(self.free_cores(cell))

    def has_memory(self, cell, request):
        size_mb = request.huge_pages_mb
        same = [other for other, given in self.guests if (given.cell, given.page_size_mb) == (cell.number, size_mb)]
        total_mb = dict(cell.pools)[size_mb] * size_mb if size_mb else cell.memory_mb
        return sum(guest.memory_mb for guest in (*same, request)) <= total_mb

    def solutions(self, request):
        guests = (request, *(other for other, _ in self.guests))
        if sum(guest.memory_mb for guest in guests if not guest.huge_pages_mb) > self.lockable_mb:
            return
        taken = {group for _, given in self.guests for group in given.groups}
        is_bound = request.dedicated or request.huge_pages_mb
        for cell in self.offer.cells:
            if is_bound and not self.has_memory(cell, request):
                continue
            reachable = [cell] if request.dedicated else self.offer.cells
            groups = {*self.offer.groups, *(group for other in reachable for group in other.groups)} - taken
            for cores, chosen in itertools.product(subsets(self.free_cores(cell)), subsets(sorted(groups))):
                found = Assignment(
                    cell=cell.number if is_bound else None,
                    cores=cores,
                    page_size_mb=request.huge_pages_mb,
                    groups=chosen,
                )
                spare = len(found.cpus) - (request.cpus if request.dedicated else 0)
                has_cores = 0 <= spare < max(1, found.threads_per_core)
                has_topology = not request.dedicated or request.threads_per_core in {0, found.threads_per_core}
                if has_cores and has_topology and len(found.devices) >= request.custom_resources.get("nic", 0):
                    yield found


def random_request(rng):
    dedicated = rng.random() < 0.7
    huge_pages_mb = rng.choice((0, 0, 2, 1024))
    return PlacementRequest(
        cpus=rng.randint(1, 4),
        memory_mb=rng.choice((1024, 1024, 2048)),
        dedicated=dedicated,
        huge_pages_mb=huge_pages_mb,
        custom_resources={"nic": rng.choice((0, 0, 1, 2)) if dedicated or huge_pages_mb else 1},
        threads_per_core=rng.choice((0, 0, 0, 1, 2)),
    )


@pytest.mark.parametrize("threads", [1, 2, 4])
def test_fit_agrees_with_a_brute_force_search(threads):
    outcomes = Counter()
    for seed in range(sized(60, soak=3000)):
        rng = random.Random(seed)
        host = Host(rng, threads)
        stock = Stock((*host.offer.supplies(), Supply("locked-memory-mb", host.lockable_mb)))
        for _ in range(8):
            request = random_request(rng)
            solutions = set(host.solutions(request))
            frame = FleetColumns.of([NodeRecord("n1", supplies=stock.supplies)], ClusterConfig(), 0, ())

            holdings = stock.fit(request.needs)

            assert (holdings is not None) == bool(solutions) == stocks.fitting(frame, request.needs)[0], seed
            outcomes[bool(solutions)] += 1
            if holdings is None:
                continue
            given = Assignment.of(holdings)
            assert given in solutions, seed
            if request.dedicated:
                loss = {cell.number: host.loss(cell, request) for cell in host.offer.cells}
                assert loss[given.cell] == min(loss[solution.cell] for solution in solutions), seed
            host.guests.append((request, given))
            stock = stock.taking(holdings, "guest")
    assert min(outcomes[True], outcomes[False]) > outcomes.total() / 5

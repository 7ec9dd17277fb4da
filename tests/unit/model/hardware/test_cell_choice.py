"""Which cell, cards and IOMMU groups a guest gets."""

from dataclasses import replace

import pytest

from fleet.model.capacity.stock import Stock
from fleet.model.hardware.gpu_inventory import GpuDevice, GpuInventory, uuids_of
from fleet.model.hardware.hardware import Assignment
from fleet.model.request import PlacementRequest
from fleet.placement.formats.document import inventory_form, inventory_of
from tests.support.placement.cell_offers import DEVICE, cell, supplies_of

DEDICATED = {"dedicated": True}


def needs(**body):
    return PlacementRequest(**{"cpus": 2, "memory_mb": 1024, **body}).needs


def cells_of(stock, *bodies):
    cells = []
    for body in bodies:
        holdings = stock.fit(needs(**body))
        stock = stock.taking(holdings, "guest")
        cells.append(Assignment.of(holdings).cell)
    return cells


def paged(number, shared_threads, **more):
    return replace(cell(number, 2, pages_mb={2: 4096}, **more), shared_threads=shared_threads)


def cards_in(*cells):
    return GpuInventory(devices=tuple(GpuDevice(f"g{at}", cell=number) for at, number in enumerate(cells)))


@pytest.mark.parametrize(
    ("cells", "vcpus", "expected"),
    [
        pytest.param((paged(0, 16), paged(1, 16)), [16] * 4, [0, 1, 0, 1], id="equal guests"),
        pytest.param((paged(0, 16), paged(1, 16)), [32, 4, 4, 4], [0, 1, 1, 1], id="by vCPUs"),
        pytest.param((paged(0, 6), paged(1, 20)), [8] * 4, [1, 1, 1, 0], id="by threads"),
        pytest.param((paged(0, 0), paged(1, 2)), [8] * 5, [1, 1, 1, 1, 0], id="a cell without threads is last"),
        pytest.param((paged(0, 8, groups=[1]), paged(1, 8)), [4] * 3, [1, 1, 0], id="the device's cell when crowded"),
        pytest.param((paged(0, 0), paged(1, 0)), [16] * 4, [0, 1, 0, 1], id="a node of 0.3.0"),
    ],
)
def test_guests_with_pages_spread(cells, vcpus, expected):
    assert cells_of(Stock(supplies_of(*cells)), *({"cpus": cpus, "huge_pages_mb": 2} for cpus in vcpus)) == expected


@pytest.mark.parametrize(("groups", "gpus"), [([1], cards_in()), ([], cards_in(0))])
def test_guest_without_a_device_takes_the_devices_cell_last(groups, gpus):
    stock = Stock(supplies_of(cell(0, 1, groups=groups), cell(1, 2)), gpus)
    assert cells_of(stock, DEDICATED, DEDICATED, DEDICATED) == [1, 1, 0]


@pytest.mark.parametrize(
    ("cards", "body", "expected"),
    [
        ((1,), {"gpus": 1}, (1, ("g0",))),
        ((0, 1, 1), {"gpus": 2}, (1, ("g1", "g2"))),
        ((0, 1), {"gpus": 1, "cpus": 4}, (1, ("g1",))),
        ((0,), {"gpus": 1, "cpus": 4}, (1, ("g0",))),
        ((None,), {"gpus": 1}, (0, ("g0",))),
    ],
)
def test_cores_and_cards_share_a_cell_where_they_can(cards, body, expected):
    holdings = Stock(supplies_of(cell(0, 1), cell(1, 2)), cards_in(*cards)).fit(needs(**DEDICATED, **body))
    assert (Assignment.of(holdings).cell, uuids_of(holdings)) == expected


def test_stored_view_keeps_the_cells_of_cards():
    assert inventory_of(inventory_form(cards_in(0, 1, None))) == cards_in(0, 1, None)


@pytest.mark.parametrize(
    ("groups", "amount", "taken"), [([1, 2], 2, [2]), ([1, 3], 2, [3]), ([4, 2], 1, [2]), ([2, 2, 1], 3, [2, 1])]
)
def test_request_holds_no_needless_group(groups, amount, taken):
    holdings = Stock(supplies_of(cell(0, groups=groups))).fit(needs(custom_resources={DEVICE: amount}))
    assert [holding.amount for holding in holdings if holding.name == DEVICE] == taken
    assert sum(holding.spare for holding in holdings) == sum(taken) - amount

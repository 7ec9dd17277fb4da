"""What a refusal says about cores, huge pages, devices and locked memory, and which remedies it offers."""

import pytest

from fleet.model.capacity.stock import Stock
from fleet.model.request import parse_placement_request
from fleet.placement.cluster_view import ClusterView
from fleet.placement.explain.counterfactuals import remedies
from fleet.placement.formats import record
from fleet.placement.pipeline import decide
from fleet.services.scheduling import redaction
from tests.documents import a_node
from tests.support.placement.cell_offers import cell, supplies_of
from tests.unit.placement.decisions import request_of, view_of

NVME = {"custom_resources": {"nvme": 1}}


def host(*cells, guests=(), lockable_mb=60_000, **figures) -> ClusterView:
    """A fleet of one such node and a plain one. The guests are called i0, i1 and so on."""
    stock = Stock(supplies_of(*cells, lockable_mb=lockable_mb))
    instances = []
    for number, body in enumerate(guests):
        request = request_of(**body)
        holdings = stock.fit(request.needs)
        stock = stock.taking(holdings, "")
        size = {name: getattr(request.amounts(), name) for name in ("cpus", "memory_mb", "disk_gb")}
        held = [holding._asdict() for holding in holdings]
        instances.append({"uuid": f"i{number}", "node": "n1", "holdings": held, **size})
    node = a_node(node_id=1, resources=[supply._asdict() for supply in stock.supplies], **figures)
    return view_of(node, a_node(name="plain"), instances=instances)


def dedicated(cpus, **more):
    return {"cpus": cpus, "dedicated": True, **more}


def half_used():
    return host(cell(0, 4), cell(1, 6), guests=[dedicated(1), dedicated(8)])


def refusal(view, **body):
    request = request_of(**body)
    decision = decide(request, view, 0)
    assert decision.refused
    found = remedies(request, view, 0)
    for remedy in found:
        if remedy.by == "caller":
            fields = {change["field"]: change["to"] for change in remedy.change if change["field"] in body}
            parse_placement_request({**request.model_dump(), **fields})
    return decision, [remedy.advice for remedy in found]


def test_refusal_lists_the_free_threads_of_each_cell():
    decision, advice = refusal(half_used(), **dedicated(8))

    assert decision.summary == (
        "0 of 2 nodes fit: 2 resources (not enough dedicated threads); "
        "on n1, cell 0 has 6 free threads and cell 1 has 4; the guest needs 8 in one"
    )
    assert advice[:3] == [
        "Ask for 6 vCPUs instead of 8.",
        "Ask for no dedicated cores.",
        "Wait until n1 has 2 dedicated threads more.",
    ]
    assert "with these vCPUs in one cell of NODE_DEDICATED_CPUS, 1024 MiB in that cell" in advice[3]


@pytest.mark.parametrize(
    ("body", "sentence", "first"),
    [
        (dedicated(13), "cell 0 has 8 threads and cell 1 has 12; the guest needs 13 in one", "6 vCPUs instead of 13"),
        (dedicated(2, memory_mb=100_000), "cell 0 has 16384 MiB of memory and", "15360 MiB of memory instead of"),
        (dedicated(13, memory_mb=20_000), "cell 0 has 8 threads", "6 vCPUs instead of 13 and 15360 MiB"),
    ],
)
def test_guest_larger_than_every_cell_cannot_wait(body, sentence, first):
    decision, advice = refusal(half_used(), **body)

    assert not decision.transient
    assert f"the guest is larger than every cell: on n1, {sentence}" in decision.summary
    assert advice[0].startswith(f"Ask for {first}")


def test_cores_in_one_cell_and_the_device_in_another():
    view = host(cell(0, 2, groups=[1, 1]), cell(1, 3), guests=[dedicated(2, **NVME)])

    decision, advice = refusal(view, **dedicated(4, **NVME))

    assert decision.summary.endswith("all that the guest needs: cell 0 lacks 2 threads, cell 1 lacks 1 nvme")
    assert advice[0] == "Ask for 2 vCPUs instead of 4."
    assert "Wait until n1 has 2 dedicated threads more." in advice


def test_pages_are_offered_whole_or_in_the_other_size():
    _, advice = refusal(host(cell(0, pages_mb={1024: 2048, 2: 4096})), memory_mb=4096, huge_pages_mb=1024)

    assert advice[:3] == [
        "Ask for 2048 MiB of memory instead of 4096.",
        "Ask for huge pages of 2M instead of 1G.",
        "Ask for no huge pages.",
    ]


def test_hardware_that_no_node_offers_names_its_setting():
    decision, advice = refusal(view_of(a_node()), **dedicated(2, huge_pages_mb=1024))

    assert "no node offers dedicated cores; an operator sets them with NODE_DEDICATED_CPUS" in decision.summary
    assert "no node offers huge pages of 1G; an operator reserves them with sf_node_huge_pages" in decision.summary
    assert advice[0] == "Ask for neither dedicated cores nor huge pages."


def test_running_guest_needs_the_same_threads_for_each_core():
    decision, advice = refusal(host(cell(0, 4, threads=1)), **dedicated(2, threads_per_core=2))

    assert "the guest has 2 threads for each core, and no destination has such" in decision.summary
    assert "2 threads for each core, 1024 MiB in that cell" in advice[-1]


def test_lockable_memory_bounds_a_guest_with_a_device():
    decision, advice = refusal(host(cell(0, groups=[1, 1]), guests=[NVME], lockable_mb=3000), memory_mb=2048, **NVME)

    assert decision.summary.endswith(
        "lockable memory, which is never overcommitted; the most free on one node is 1976 (n1)"
    )
    assert advice[0] == "Ask for 1976 MiB of memory instead of 2048."


def test_no_remedy_raises_the_count_of_devices():
    _, advice = refusal(host(cell(0, groups=[1]), guests=[NVME]), **NVME)

    assert [sentence.split()[0] for sentence in advice] == ["Ask", "Wait", "Register"]


def test_remedies_count_the_lost_overcommit():
    decision, advice = refusal(host(cell(0, 2), limit_memory_mb=7097), **dedicated(2, memory_mb=2000))

    assert decision.remedy == "nearest is n1: it lacks 2999 MiB of memory"
    assert decision.summary.endswith("so it also lowers a node's limit by 4000 MiB")
    assert advice[0] == "Ask for 1000 MiB of memory instead of 2000."
    assert "Wait until n1 has 2999 MiB of memory more." in advice


def test_plain_guest_can_wait_for_a_limit_that_locked_memory_has_lowered():
    view = host(cell(0, 2), guests=[dedicated(2, memory_mb=4096)], limit_memory_mb=8192)

    decision, _ = refusal(view, memory_mb=10_000, placement={"node": "n1"})

    assert decision.transient


def test_resize_stays_in_the_cell_of_its_devices():
    view = host(cell(0, 2, groups=[1]), cell(1, 4, groups=[1]), guests=[dedicated(2, **NVME)])

    decision, advice = refusal(view, **dedicated(6, **NVME), reason="resize", instance="i0")

    assert decision.summary.endswith("the guest stays in the cell of its devices, and cell 0 lacks 2 threads")
    assert advice[0] == "Ask for 4 vCPUs instead of 6."


def test_built_in_supply_is_no_suggestion_for_a_misspelling():
    decision, _ = refusal(half_used(), custom_resources={"cell-memory": 1})

    assert "cell-memory-mb" not in decision.summary


def test_tenant_learns_nothing_about_cells():
    decision = decide(request_of(**dedicated(8)), half_used(), 0, explain=True)

    shown = redaction.decision(decision.as_dict())

    assert shown["summary"].endswith("(not enough dedicated threads)")
    assert "cell" not in str(shown)


def test_stored_changes_hold_only_the_supplies_that_differ():
    view = half_used()
    base = record.encode_base(view)
    version = view.version
    stock = Stock(view.frame.supplies.of_node(0))
    holdings = stock.fit(request_of(**dedicated(2)).needs)
    view.update_supplies({1: stock.taking(holdings, "").supplies})

    changes = record.encode_changes(view, version)

    assert len(record.RecordReader(record.CHANGES, changes).header["changed_supplies"]) == len(holdings)
    assert record.decode(base, changes).to_json() == view.to_json()


@pytest.mark.parametrize(("wanted", "has"), [(2, "1 free licence"), (4, "3 licence")])
def test_a_licence_belongs_to_no_cell(wanted, has):
    hardware = [supply._asdict() for supply in supplies_of(cell(0, 4), cell(1, 4), lockable_mb=60_000)]
    view = view_of(a_node(resources=[*hardware, {"name": "licence", "total": 3, "used": 2}]))

    decision, _ = refusal(view, **dedicated(2, custom_resources={"licence": wanted}))

    assert decision.summary.endswith(f"(not enough licence); n1 has {has}; the guest needs {wanted}")


@pytest.mark.parametrize("is_dedicated", [False, True])
def test_refusal_names_a_kept_device_but_not_its_namespace(is_dedicated):
    offered = supplies_of(cell(0, 4, groups=[1]), lockable_mb=60_000)
    kept = [supply._replace(kept_for="shop") if supply.name == "nvme" else supply for supply in offered]
    view = view_of(a_node(resources=[supply._asdict() for supply in kept]))

    refused, _ = refusal(view, namespace="lab", dedicated=is_dedicated, **NVME)

    assert "free devices on n1 are kept for another namespace" in refused.summary
    assert "shop" not in refused.summary
    assert not decide(request_of(namespace="shop", dedicated=is_dedicated, **NVME), view, 0).refused

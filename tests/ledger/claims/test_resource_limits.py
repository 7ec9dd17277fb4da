"""A claim's limits on GPUs and custom resources."""

import json

import pytest

from fleet.ledger.claims import claim_grants, claim_views
from fleet.model.access.actor import FLEET
from fleet.model.request import InstanceRequest
from fleet.services.explaining.explain import explain
from fleet.services.explaining.shape_capacity import capacity
from fleet.services.operations.changes.resize_requests import resize_instance
from fleet.services.operations.creation.create import create_instance
from fleet.services.operations.creation.create_batch import WaitingCreate, create_batch
from fleet.services.operations.creation.new_instance import replayed
from tests.support.ledger import claim_setup, fleet_setup, gpu_setup, supply_setup
from tests.support.ledger.fleet_setup import NAMESPACE
from tests.support.services import placement_setup
from tests.support.services.placement_setup import create, created, refused
from tests.support.services.reschedule_setup import choose_destination, chosen, running

ONE = {"custom_resources": {"licence": 1}}
REQUEST = InstanceRequest(cpus=1, memory_mb=64, **ONE)
OVER = "placement admitted over namespace capacity claim"


def limited(db, enforcement="hard", **limits):
    ctx = placement_setup.context(db, claim_enforcement=enforcement)
    for name in ("n1", "n2"):
        supply_setup.node(ctx, name, licence=10, gbit=10)
    claim = claim_setup.granted(db, NAMESPACE, 100, 10_000, 0).uuid
    claim_grants.change(db, claim, {}, resources=limits, by=FLEET)
    return ctx, claim


def test_hard_limit_refuses_and_other_names_are_unlimited(db):
    ctx, claim = limited(db, licence=2)
    first = created(ctx, ONE)
    assert capacity(ctx, NAMESPACE, REQUEST).summary()["binds"] == "claim licence"

    refusal = refused(create(ctx, custom_resources={"licence": 2}))

    assert (refusal.code, refusal.detail) == (
        "claim_exceeded",
        "the namespace's claim has no room: licence (limit 2, used 1, requested 2)",
    )
    assert [remedy.advice for remedy in refusal.remedies()] == [
        "Ask for 1 licence instead of 2.",
        "Grow the namespace's claim from 2 to 3 licence.",
        "Wait until instances of the namespace that hold 1 licence have gone.",
    ]
    created(ctx, custom_resources={"licence": 1, "gbit": 9})
    assert explain(ctx, NAMESPACE, REQUEST).charged_to["refuses"]["code"] == "claim_exceeded"
    assert claim_views.get(db, NAMESPACE, claim).used_resources == {"licence": 2}
    fleet_setup.delete(db, first.uuid)
    created(ctx, ONE)
    fleet_setup.assert_exact(db)


@pytest.mark.parametrize("others", [(), ("a" * 40, "b" * 40, "c" * 40)], ids=["short", "long with an equal start"])
def test_use_counts_equal_and_unequal_holdings(db, others):
    ctx, claim = limited(db, licence=10)
    supply_setup.node(ctx, "n3", licence=10, **dict.fromkeys(others, 10))

    for amount in (2, 2, 3):
        created(ctx, custom_resources={**dict.fromkeys(others, 1), "licence": amount})

    assert claim_views.get(db, NAMESPACE, claim).used_resources == {"licence": 7}


def test_limit_reserves_nothing(db):
    ctx, _ = limited(db, licence=1000)
    (other,) = claim_setup.new_namespaces(db, 1)

    for _ in range(2):
        created(ctx, {"custom_resources": {"licence": 10}}, other)


def test_advisory_limit_warns_about_those_of_a_batch_that_exceed_it(db):
    ctx, _ = limited(db, "advisory", licence=2)

    made = create_batch(ctx, [WaitingCreate(NAMESPACE, REQUEST, by=FLEET)] * 3)

    (event,) = (row for row in fleet_setup.events_of(db, OVER) if row["object_type"] == "instance")
    assert event["object_id"] == made[2].uuid
    assert json.loads(event["payload"])["claim_dimensions"][0]["shortfall"] == 1
    assert [len(answer.warnings) for answer in made] == [0, 0, 1]


def test_advisory_limits_warn_alike_in_a_dry_run_the_answer_and_a_retry(db):
    ctx, _ = limited(db, "advisory", licence=0)
    request = InstanceRequest(cpus=1, memory_mb=64, disk_gb=2, **ONE)

    (warning,) = explain(ctx, NAMESPACE, request).warnings
    answer = create_instance(ctx, NAMESPACE, request, by=FLEET)

    assert "above its claim: 2 of 0 GiB of disk, 1 of 0 licence" in warning
    assert answer.warnings == replayed(ctx, answer.kept()).warnings == (warning,)


def test_move_counts_once_and_a_resize_only_its_increase(db):
    ctx, claim = limited(db, licence=3)
    moving = running(ctx, ONE).uuid
    resized = created(ctx, ONE, external=True).uuid
    chosen(choose_destination(ctx, moving))

    assert resize_instance(ctx, resized, {}, resources={"licence": 2}, by=FLEET).uuid == resized
    assert refused(resize_instance(ctx, resized, {}, resources={"licence": 3}, by=FLEET)).code == "claim_exceeded"
    fleet_setup.abort(db, moving, "test")
    chosen(choose_destination(ctx, moving))
    assert claim_views.get(db, NAMESPACE, claim).used_resources == {"licence": 3}


@pytest.mark.parametrize("kinds", [("cards", "counted slices"), ("counted cards", "slices")])
def test_gpus_counts_cards_and_slices(db, kinds):
    ctx, _ = limited(db, gpus=2)
    cards, slices = (gpu_setup.node_with(db, f"g{at}", kind, count=4) for at, kind in enumerate(kinds))
    created(ctx, cards)
    created(ctx, slices)

    for body in (cards, slices):
        refusal = refused(create(ctx, body))
        assert refusal.code == "claim_exceeded"
        assert "Grow the namespace's claim from 2 to 3 GPUs." in [remedy.advice for remedy in refusal.remedies()]
    fleet_setup.assert_exact(db)


def test_update_changes_only_what_it_names(db):
    ctx, claim = limited(db, licence=2, gbit=5)
    created(ctx, custom_resources={"licence": 2})

    assert claim_grants.change(db, claim, {"cpus": 50}, by=FLEET).limit_resources == {"gbit": 5, "licence": 2}
    assert claim_grants.change(db, claim, {}, resources={"licence": 1}, by=FLEET).code == "claim_below_usage"
    assert claim_grants.change(db, claim, {}, resources={"licence": None}, by=FLEET).limit_resources == {"gbit": 5}
    assert claim_grants.change(db, claim, {}, resources={"gbit": None}, by=FLEET).limit_resources == {}

"""Guard refusals after ranking: the suggested remedies work, and the stored decision shows the same ones."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import pytest

from fleet.ledger.claims import claim_grants
from fleet.ledger.claims.claim_grants import Granted
from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql
from fleet.ledger.nodes.samples import set_scheduling
from fleet.ledger.records.access import namespaces
from fleet.model.access.actor import FLEET
from fleet.model.capacity.resources import Amounts
from fleet.model.request import InstanceRequest, Reason
from fleet.services.base.context import Context
from fleet.services.explaining import decisions
from fleet.services.explaining.explain import explain, explain_again
from fleet.services.explaining.shape_capacity import capacity
from fleet.services.operations.creation.create import Created, create_instance
from fleet.services.operations.creation.fork import fork
from fleet.services.scheduling.place import Refusal
from tests.support.ledger import fleet_setup
from tests.support.ledger.fleet_setup import ask
from tests.support.services import placement_setup
from tests.support.services.reschedule_setup import resize, running

LOCK = Sql("SELECT node_id FROM scheduler_node_capacity WHERE node_id = :node_id FOR UPDATE")


@pytest.fixture
def ctx(db: Database) -> Context:
    return placement_setup.context(db, claim_enforcement="hard")


def create(ctx: Context, **body: Any) -> Created | Refusal:
    request = InstanceRequest.model_validate({"cpus": 1, "memory_mb": 64, **body})
    return create_instance(ctx, fleet_setup.NAMESPACE, request, by=FLEET)


def code_and_remedies(ctx: Context, outcome: object) -> tuple[str, list[dict[str, Any]]]:
    """Return a refusal's code and remedies, and check that the stored decision matches."""
    assert isinstance(outcome, Refusal), outcome
    assert outcome.remedies is not None
    assert outcome.decision_id is not None
    found = [one.as_dict() for one in outcome.remedies()]
    row = decisions.get(ctx, outcome.decision_id, None)
    assert decisions.record(ctx, row)["remedies"] == found
    return outcome.code, found


def fields(remedy: Mapping[str, Any]) -> dict[str, Any]:
    return {change["field"]: change["to"] for change in remedy["change"]}


def actions(found: list[dict[str, Any]]) -> list[str]:
    return [one["change"][0].get("action", "ask") for one in found]


def test_full_claim_suggests_smaller_request_and_larger_claim(db: Database, ctx: Context) -> None:
    placement_setup.node(db, ctx, "a", cpus=8)
    claim = claim_grants.grant(db, fleet_setup.NAMESPACE, Amounts(3, 128, 10), 3600, uuid="c" * 36, by=FLEET)
    assert isinstance(claim, Granted)
    assert isinstance(create(ctx), Created)

    code, found = code_and_remedies(ctx, create(ctx, cpus=3, memory_mb=96))

    assert (code, actions(found)) == ("claim_exceeded", ["ask", "grow-claim", "wait"])
    less, grow, wait = found
    assert fields(less) == {"cpus": 2, "memory_mb": 64}
    assert less["text"] == ("Ask for 2 vCPUs instead of 3 and 64 MiB of memory instead of 96: then a fits.")
    assert fields(grow) == {"limit_cpus": 4, "limit_memory_mb": 160}
    assert [one["by"] for one in found] == ["caller", "operator", "time"]
    assert wait["change"] == [{"action": "wait", "payer": "claim", "frees": {"cpus": 1, "memory_mb": 32}}]
    # One more of either is still refused; the grown claim admits the original request.
    assert isinstance(create(ctx, cpus=2, memory_mb=65), Refusal)
    assert isinstance(create(ctx, cpus=3, memory_mb=64), Refusal)
    assert isinstance(claim_grants.change(db, claim.uuid, {"cpus": 4, "memory_mb": 160}, by=FLEET), Granted)
    assert isinstance(create(ctx, cpus=3, memory_mb=96), Created)


def test_request_reduced_to_claim_limit_fits(db: Database, ctx: Context) -> None:
    placement_setup.node(db, ctx, "a", cpus=8)
    fleet_setup.claim(db, limit=(2, 1024, 10))

    _, found = code_and_remedies(ctx, create(ctx, cpus=3))

    # The request exceeds the claim, so waiting cannot help.
    assert actions(found) == ["ask", "grow-claim"]
    assert isinstance(create(ctx, **fields(found[0])), Created)


def test_claim_growth_is_not_suggested_without_capacity(db: Database, ctx: Context) -> None:
    placement_setup.node(db, ctx, "a", cpus=8)
    fleet_setup.claim(db, limit=(2, 1024, 10))
    fleet_setup.claim(db, limit=(6, 1024, 10), namespace="others")

    _, found = code_and_remedies(ctx, create(ctx, cpus=3))

    assert actions(found) == ["ask"]


def test_fully_claimed_cluster_reports_remainder_and_capacity_to_add(db: Database, ctx: Context) -> None:
    placement_setup.node(db, ctx, "a", cpus=8)
    namespaces.ensure(db, "others")
    claim = fleet_setup.claim(db, limit=(6, 1024, 10), namespace="others")

    code, found = code_and_remedies(ctx, create(ctx, cpus=3))

    assert (code, actions(found)) == ("out_of_capacity", ["ask", "shrink-claims", "register"])
    assert fields(found[0]) == {"cpus": 2}
    assert found[1]["text"] == "Shrink or delete claims by 1 vCPU: that much of what they reserve is not used."
    assert found[2]["change"][0]["shape"] == {"cpus": 3, "memory_mb": 64, "disk_gb": 0}
    explained = explain(ctx, fleet_setup.NAMESPACE, InstanceRequest(cpus=3, memory_mb=64)).as_dict()
    assert explained["remedies"] == found
    assert isinstance(claim_grants.change(db, claim, {"cpus": 5}, by=FLEET), Granted)
    assert isinstance(create(ctx, cpus=3), Created)
    placement_setup.node(db, ctx, "b", cpus=3, memory_mb=64)
    assert isinstance(create(ctx, cpus=3), Created)


def test_refusal_hides_idle_capacity_of_other_claims(db: Database, ctx: Context) -> None:
    placement_setup.node(db, ctx, "a", cpus=8)
    fleet_setup.claim(db, limit=(6, 1024, 10), namespace="others")

    outcome = create(ctx, cpus=3)

    assert isinstance(outcome, Refusal)
    row = decisions.get(ctx, outcome.decision_id or "", fleet_setup.NAMESPACE)
    assert [note["idle"] for note in row.walk] == [{"cpus": 1}]
    assert "idle" not in outcome.extra


def test_shrinking_used_claims_is_not_suggested(db: Database, ctx: Context) -> None:
    placement_setup.node(db, ctx, "a", cpus=8)
    fleet_setup.claim(db, limit=(6, 1024, 10), used=(6, 64, 0), namespace="others")

    assert actions(code_and_remedies(ctx, create(ctx, cpus=3))[1]) == ["ask", "register"]


def test_waiting_is_suggested_when_deletes_would_free_capacity(db: Database, ctx: Context) -> None:
    placement_setup.node(db, ctx, "a", cpus=8)
    fleet_setup.claim(db, limit=(6, 1024, 10), namespace="others")
    first = create(ctx, cpus=2)
    assert isinstance(first, Created)

    _, found = code_and_remedies(ctx, create(ctx))

    assert actions(found) == ["shrink-claims", "wait", "register"]
    assert found[1]["text"] == "Wait until instances of namespaces without a claim that hold 1 vCPU have gone."
    fleet_setup.delete(db, first.uuid)
    assert isinstance(create(ctx), Created)


def test_fleet_filled_concurrently_is_refused_by_fresh_decision(db: Database, ctx: Context) -> None:
    ids = [placement_setup.node(db, ctx, name, cpus=4) for name in ("a", "b", "c")]

    def fill() -> None:
        for node_id in ids:
            fleet_setup.admitted(db, ask(node_id, cpus=3))

    outcome = create(placement_setup.overtaken(ctx, fill), cpus=2)
    code, found = code_and_remedies(ctx, outcome)

    assert isinstance(outcome, Refusal)
    assert (code, outcome.stage) == ("out_of_capacity", "sufficient_idle_cpu")
    assert fields(found[0]) == {"cpus": 1}
    assert isinstance(create(ctx, cpus=1), Created)


def test_busy_refusal_names_nodes_with_capacity(maria: Database) -> None:
    ctx = placement_setup.context(maria)
    node_id = placement_setup.node(maria, ctx, "a", cpus=4)
    with maria.engine.begin() as other:
        LOCK.run(other, node_id=node_id)
        code, found = code_and_remedies(ctx, create(ctx))

    assert code == "placement_busy"
    assert [one["text"] for one in found] == ["Try again in a second: then a fits."]
    assert isinstance(create(ctx), Created)


def test_fork_remedies_apply_to_source_node(db: Database, ctx: Context) -> None:
    placement_setup.node(db, ctx, "a", cpus=4)
    source = running(ctx, {"cpus": 2})
    placement_setup.node(db, ctx, "b", cpus=64)
    larger = InstanceRequest(cpus=3, memory_mb=64)

    refusal = fork(ctx, source.uuid, larger, by=FLEET)
    code, found = code_and_remedies(ctx, refusal)

    assert refusal.detail == "node a has no room: 2 of 4 vCPUs in use, 3 more needed"
    assert (code, actions(found)) == ("out_of_capacity", ["wait"])
    assert found[0]["node"] == "a"
    set_scheduling(db, "a", "cordoned", by=FLEET)
    code, found = code_and_remedies(ctx, fork(ctx, source.uuid, InstanceRequest(cpus=1, memory_mb=64), by=FLEET))
    assert (code, [one["change"] for one in found]) == ("pin_ineligible", [[{"action": "uncordon", "node": "a"}]])


def test_fork_remedies_reflect_node_changes_after_decision(db: Database, ctx: Context) -> None:
    placement_setup.node(db, ctx, "a", cpus=4)
    source = running(ctx, {"cpus": 2})
    late = placement_setup.overtaken(ctx, lambda: set_scheduling(db, "a", "cordoned", by=FLEET))

    code, found = code_and_remedies(late, fork(late, source.uuid, InstanceRequest(cpus=1, memory_mb=64), by=FLEET))

    assert (code, [one["change"] for one in found]) == ("pin_ineligible", [[{"action": "uncordon", "node": "a"}]])


def test_growth_refused_by_claim_reports_maximum_size(db: Database, ctx: Context) -> None:
    placement_setup.node(db, ctx, "a", cpus=8)
    fleet_setup.claim(db, limit=(4, 1024, 10))
    there = running(ctx, {"cpus": 2})

    code, found = code_and_remedies(ctx, resize(ctx, there.uuid, Amounts(5, 64, 0)))

    assert (code, fields(found[0])) == ("claim_exceeded", {"cpus": 4})
    assert not isinstance(resize(ctx, there.uuid, Amounts(4, 64, 0)), Refusal)


def test_explain_names_payer_and_its_lack_of_capacity(db: Database, ctx: Context) -> None:
    placement_setup.node(db, ctx, "a", cpus=8)
    request = InstanceRequest(cpus=3, memory_mb=64)
    free = explain(ctx, fleet_setup.NAMESPACE, request).as_dict()
    assert (free["charged_to"]["payer"], free["charged_to"]["refuses"]) == ("cluster", None)
    assert "remedies" not in free

    claim = fleet_setup.claim(db, limit=(2, 1024, 10))
    explanation = explain(ctx, fleet_setup.NAMESPACE, request).as_dict()
    refusal = create(ctx, cpus=3)

    assert explanation["outcome"] == "ranked"
    charged = explanation["charged_to"]
    assert (charged["payer"], charged["claim"]) == ("claim", claim)
    assert isinstance(refusal, Refusal)
    assert charged["refuses"] == {"code": refusal.code, "detail": refusal.detail}
    assert refusal.remedies is not None
    assert explanation["remedies"] == [one.as_dict() for one in refusal.remedies()]


def test_explanation_under_advisory_claims_is_not_bounded_by_claim(db: Database) -> None:
    ctx = placement_setup.context(db)
    placement_setup.node(db, ctx, "a", cpus=8)
    fleet_setup.claim(db, limit=(2, 1024, 10))
    there = running(ctx, {"cpus": 2})

    assert explain(ctx, fleet_setup.NAMESPACE, InstanceRequest(cpus=3, memory_mb=64)).charged_to["refuses"] is None
    assert explain_again(ctx, there.uuid, Reason.RESIZE, target={"cpus": 4}).charged_to["refuses"] is None


def test_explained_resize_checks_only_growth_against_payer(db: Database, ctx: Context) -> None:
    placement_setup.node(db, ctx, "a", cpus=8)
    placement_setup.node(db, ctx, "b", cpus=8)
    fleet_setup.claim(db, limit=(4, 1024, 10))
    there = running(ctx, {"cpus": 2})

    assert explain_again(ctx, there.uuid, Reason.RESIZE, target={"cpus": 4}).charged_to["refuses"] is None
    no = explain_again(ctx, there.uuid, Reason.RESIZE, target={"cpus": 5}).charged_to["refuses"]
    assert no is not None
    assert no["detail"] == "the namespace's claim has no room: cpus (limit 4, used 2, requested 3)"
    assert explain_again(ctx, there.uuid, Reason.MIGRATE).charged_to["refuses"] is None


def test_explain_matches_guard_for_diskless_create(db: Database, ctx: Context) -> None:
    placement_setup.node(db, ctx, "a", cpus=8, disk_gb=100)
    placement_setup.node(db, ctx, "b", cpus=8, disk_gb=5)
    assert isinstance(create(ctx, disk_gb=50), Created)
    # A disk was removed: unclaimed usage exceeds the cluster total.
    fleet_setup.publish(db, "a", config=ctx.configuration(), cpus=8, disk_gb=40)
    ctx.views.refresh()

    explained = explain(ctx, fleet_setup.NAMESPACE, InstanceRequest(cpus=1, memory_mb=64, disk_gb=0)).as_dict()
    refusal = create(ctx, disk_gb=0)
    code, found = code_and_remedies(ctx, refusal)

    assert isinstance(refusal, Refusal)
    assert explained["charged_to"]["refuses"] == {"code": code, "detail": refusal.detail}
    assert code == "out_of_capacity"
    assert explained["remedies"] == found
    assert capacity(ctx, fleet_setup.NAMESPACE, InstanceRequest(cpus=1, memory_mb=64, disk_gb=0)).summary()["fits"] == 0


def test_dropping_disk_is_not_suggested_if_it_would_not_help(db: Database, ctx: Context) -> None:
    placement_setup.node(db, ctx, "a", cpus=8, disk_gb=100)
    placement_setup.node(db, ctx, "b", cpus=8, disk_gb=5)
    assert isinstance(create(ctx, disk_gb=50), Created)
    fleet_setup.publish(db, "a", config=ctx.configuration(), cpus=8, disk_gb=40)
    ctx.views.refresh()

    code, found = code_and_remedies(ctx, create(ctx, disk_gb=3))

    assert code == "out_of_capacity"
    assert "ask" not in actions(found)

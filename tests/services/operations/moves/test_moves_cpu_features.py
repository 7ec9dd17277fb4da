"""Every kind of move chooses a node that has the guest's CPU features."""

import pytest

from fleet.ledger.nodes import node_registry
from fleet.model.access.actor import FLEET
from fleet.model.domains.guest_info import GuestInfo
from fleet.model.errors import Conflict
from fleet.model.request import Reason
from fleet.services.operations.node import guests
from fleet.services.scheduling import reschedule
from fleet.services.tasks import drain, rebalance
from tests.support.rigs import sites
from tests.support.rigs.operation_steps import begin

pytestmark = pytest.mark.system

site = sites.site

OLD = ["kvm", "avx2"]
NEW = [*OLD, "avx512f"]


def report(site, **features):
    for name, offered in features.items():
        worker = {"networks": ["lan"], "landing": {"uri": name}, "cpu_features": offered}
        node_registry.report_worker(site.db, name, worker)


def guests_of_new_cpu(site, count, **fields):
    uuids = site.fill(count, **fields)
    for uuid in uuids:
        seen = GuestInfo(cpu_features=tuple(NEW))
        site.as_node("n1").call(guests.report_facts, site.instance(uuid).node_id, uuid, seen)
    return uuids


def test_drain_and_rebalance_plan_only_the_node_with_the_features(site):
    guests_of_new_cpu(site, 6, cpus=8)
    report(site, n1=NEW, n2=OLD, n3=NEW, n4=OLD)

    drained = drain.preview(site.context, "n1")
    balanced = rebalance.preview(site.context, by=FLEET)

    assert [move.destination for move in drained.moves] == 6 * ["n3"]
    assert {move.destination for move in balanced.moves} == {"n3"}


def test_refusal_names_what_the_most_similar_node_lacks(site):
    [uuid] = guests_of_new_cpu(site, 1)
    report(site, n1=NEW, n2=OLD, n3=["kvm"], n4=["kvm"])

    with pytest.raises(Conflict, match=r"most similar node lacks CPU features of the guest: avx512f\. Stop"):
        begin(site, uuid)
    assert "avx512f" in drain.preview(site.context, "n1").moves[0].why

    report(site, n2=["tcg:avx2"])
    with pytest.raises(Conflict, match="node n2 has no KVM"):
        begin(site, uuid, "n2")


def test_request_holds_only_scarce_features_and_an_evacuation_needs_none(site):
    [uuid] = guests_of_new_cpu(site, 1)

    def needed(reason):
        return reschedule.move_request(site.context, uuid, reason)[1].cpu_features

    report(site, n1=NEW, n2=NEW, n3=NEW, n4=[])
    assert needed(Reason.MIGRATE) == []
    report(site, n2=OLD)
    assert (needed(Reason.MIGRATE), needed(Reason.EVACUATE)) == (["avx512f"], [])

"""Drains, evacuations and making room, beside instances whose rules refer to the one that arrives."""

import pytest

from fleet.ledger.capacity.locked_neighbours import BREAKS, BROKEN
from fleet.ledger.records.control_plane import cluster_config
from fleet.model.access.actor import FLEET
from fleet.model.request import InstanceRequest
from fleet.services.tasks import loss_report, make_room, steps
from tests.support.ledger.fleet_setup import events_of
from tests.support.rigs import sites
from tests.support.rigs.sites import OTHERS

pytestmark = pytest.mark.system

site = sites.site_on_emptied_ledger
NOISY = {"role": "noisy"}
SHY = {"affinity": {"require_without_tag": ["role=noisy"]}}


def shy_on(site, *names):
    for name in names:
        site.carry_out(site.create(f"shy-{name}", placement={"node": name}, **SHY).operation_id)


def only_n4_is_open(site):
    shy_on(site, "n2", "n3")
    site.carry_out(site.create("large", cpus=3, placement={"node": "n4"}).operation_id)  # so that it ranks last


def test_report_preview_and_evacuation_take_the_node_without_a_watcher(site):
    (uuid,) = site.fill(1, tags=NOISY)
    only_n4_is_open(site)

    (loss,) = loss_report.report(site.context, "node", 1, node="n1")["items"]
    task = site.evacuate(rebuild=True)

    assert (loss["instances"][0]["to"], task.moves[0].destination) == ("n4", "n4")
    assert (site.run(task).state, site.instance(uuid).node) == ("done", "n4")
    assert events_of(site.db, BREAKS) == []


def test_drain_waits_where_an_evacuation_goes_ahead_and_says_so(site):
    (uuid,) = site.fill(1, tags=NOISY)
    shy_on(site, *OTHERS)

    drain = site.run(site.drain(), 2)
    assert "would break a constraint of another instance (3 nodes)" in drain.moves[0].why
    steps.cancel(site.context, drain.id, by="test")
    task = site.run(site.evacuate(rebuild=True))

    assert task.state == "done"
    assert f"breaks a rule of instance shy-{site.instance(uuid).node}" in task.moves[0].why
    assert len(events_of(site.db, BREAKS)) == len(events_of(site.db, BROKEN)) == 1


def test_group_goes_where_no_member_disturbs_and_breaks_nothing_within_itself(site):
    uuids = [*site.fill(1, tags=NOISY), *site.fill(1, memory_mb=1024, affinity={"require_with_tag": ["role"]})]
    only_n4_is_open(site)

    task = site.run(site.drain())

    assert (task.state, [site.instance(uuid).node for uuid in uuids]) == ("done", ["n4", "n4"])
    assert events_of(site.db, BREAKS) == []


@pytest.mark.parametrize(("is_enforced", "moves"), [("false", 0), ("true", 1)])
def test_making_room_moves_a_watcher_away_only_if_creates_respect_it(site, is_enforced, moves):
    cluster_config.store(site.db, "ENFORCE_NEIGHBOUR_RULES", is_enforced, by=FLEET)
    site.context.configuration.forget()
    (uuid,) = site.fill(1, **SHY)
    request = InstanceRequest(cpus=1, memory_mb=64, tags=NOISY, placement={"node": "n1"})

    task = make_room.preview(site.context, site.instance(uuid).namespace, request)

    assert [move.instance_uuid for move in task.moves] == [uuid] * moves

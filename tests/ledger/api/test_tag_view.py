"""The sentences are those that fleet stores, so a change of their wording that lets something through fails here."""

from dataclasses import replace

import pytest

from fleet.api.tag_view import TagView
from fleet.ledger import takeovers
from fleet.ledger.records import instances
from fleet.model.access.reach import Reach
from fleet.model.access.rights import Rights, Role, TagLimit
from fleet.model.capacity.admission import Stage
from fleet.model.capacity.resources import DimensionFigure
from fleet.model.lifecycle import InstanceState, Origin
from fleet.names import SYSTEM
from fleet.services.access.caller import Caller
from fleet.services.operations.boot.second_copies import objection_to_boot
from fleet.services.scheduling.walk_events import no_capacity
from tests.support.api.api_client import client_for
from tests.support.ledger.fleet_setup import NAMESPACE, execute
from tests.support.services.takeover_setup import OLD, Site
from tests.support.services.update_setup import update

REACH = Reach(NAMESPACE, TagLimit("web"))


def test_other_guest_of_a_takeover_is_named_only_if_it_has_the_tag(db, tmp_path):
    site = Site(db, tmp_path)
    successor = site.replaced()
    execute(db, f"UPDATE instances SET state = 'running' WHERE uuid = '{OLD}'")
    replaced = takeovers.why_replaced(db, site.old)
    held_off = takeovers.why_held_off(db, instances.get(db, successor))

    assert TagView(db, REACH).text(replaced).startswith("instance (hidden) has replaced this adopted guest")
    assert TagView(db, REACH).text(held_off).endswith("`fleet instance stop (hidden) --wait`")

    for uuid in (OLD, successor):
        update(site.ctx, uuid, tags={"web": ""})
    assert [TagView(db, REACH).text(text) for text in (replaced, held_off)] == [replaced, held_off]


@pytest.mark.parametrize("namespace", [NAMESPACE, SYSTEM])
def test_successor_is_hidden_with_and_without_its_namespace(db, tmp_path, namespace):
    site = Site(db, tmp_path)
    site.replaced()
    execute(db, f"UPDATE instances SET namespace = '{namespace}'")
    replaced = takeovers.why_replaced(db, site.old)
    recreated = objection_to_boot(db, replace(site.old, origin=Origin.CREATED, state=InstanceState.LOST)).reason
    view = TagView(db, Reach(namespace, REACH.tag))

    assert all("mail" in text and "mail" not in view.text(text) for text in (replaced, recreated))
    assert "recreated as instance (hidden)" in view.text(recreated)


def test_refused_start_and_the_actions_do_not_name_the_successor(db, tmp_path):
    site = Site(db, tmp_path)
    site.replaced()
    update(site.ctx, OLD, tags={"web": ""})
    client = client_for(site.ctx, lambda: Caller(namespace=NAMESPACE, rights=Rights(Role.OPERATOR, REACH.tag)))

    reasons = [
        client.get(f"/instances/{OLD}").json()["actions"]["start"],
        client.post(f"/instances/{OLD}/start").json()["detail"],
        client.post(f"/sf/instances/{OLD}/poweron").json()["error"],
    ]

    assert [reason.partition(" has replaced")[0] for reason in reasons] == 3 * ["instance (hidden)"]


def test_name_goes_with_its_uuid(db):
    text = f"the file disk of snapshot db-1.copy ({OLD}) is not in SNAPSHOTS_PATH"

    assert TagView(db, REACH).text(text) == "the file disk of snapshot (hidden) is not in SNAPSHOTS_PATH"


def test_reason_of_a_wait_lacks_the_use_of_the_namespace(db):
    figure = DimensionFigure(dimension="cpus", limit=8, used=8, requested=1, exceeded=True, shortfall=1)

    shown = TagView(db, REACH).text(no_capacity(Stage.QUOTA, [figure]).detail)

    assert shown == "the namespace's quota has no room: cpus"

"""An update whose COMMIT gets no answer is applied once, also if another update overtakes it."""

from contextlib import closing

import pytest

from fleet.ledger import updates
from fleet.ledger.db.database import Database
from fleet.ledger.records import instances
from fleet.model.instances.update import InstanceUpdate
from tests.support.databases.commit_proxy import Cut, Wire
from tests.support.ledger.fleet_setup import NAMESPACE
from tests.support.services.placement_setup import context, created, node

pytestmark = pytest.mark.system


@pytest.mark.parametrize(("cut", "final_name"), [(Cut.AFTER, "second"), (Cut.BEFORE, "first")])
def test_overtaken_update_is_repeated_only_if_it_was_not_stored(maria, cut, final_name):
    ctx = context(maria)
    node(maria, ctx, "a")
    uuid = created(ctx).uuid

    def rename(db, name):
        return updates.update(db, uuid, NAMESPACE, InstanceUpdate(name=name), with_rules=True, by="test")

    def overtake(_pause_seconds):
        assert rename(maria, "second").changed

    url = maria.url.render_as_string(hide_password=False)
    with Wire(url) as wire, closing(Database(wire.url, sleep=overtake)) as through_wire:
        wire.arm(cut)

        assert rename(through_wire, "first").changed == ["name"]

    assert wire.cut.is_set()
    assert instances.get(maria, uuid).name == final_name

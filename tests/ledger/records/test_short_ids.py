from typing import get_args

import pytest

from fleet.ledger.records import instances, short_ids
from fleet.model.access.reach import Reach
from fleet.model.errors import Conflict
from tests.support.ledger import fleet_setup

FIRST = "0123abcd-0000-4000-8000-000000000000"
SECOND = "0123abcd-1111-4000-8000-000000000000"


def test_short_id_must_be_unique_among_what_the_caller_sees(db):
    node_id = fleet_setup.node(db, cpus=8)
    for uuid, namespace in ((FIRST, "shop"), (SECOND, "other")):
        old = fleet_setup.admitted(db, fleet_setup.ask(node_id))
        rename = "UPDATE instances SET uuid = :uuid, namespace = :namespace WHERE uuid = :old"
        fleet_setup.execute(db, rename, uuid=uuid, namespace=namespace, old=old)
    assert instances.get(db, FIRST)

    assert short_ids.whole_id(db, "instance", "0123ABCD", Reach("shop")) == FIRST
    assert short_ids.whole_id(db, "instance", "0123abcd-1") == SECOND
    assert short_ids.whole_id(db, "instance", "0123abcd-1", Reach("shop")) is None
    assert short_ids.whole_id(db, "instance", "0123abc", Reach("shop")) is None
    with pytest.raises(Conflict, match=f"give more characters: {FIRST}, {SECOND}"):
        short_ids.whole_id(db, "instance", "0123abcd")


@pytest.mark.parametrize("kind", get_args(short_ids.Kind))
def test_unknown_short_id_finds_nothing(db, kind):
    assert short_ids.whole_id(db, kind, "0123abcd", Reach("shop")) is None

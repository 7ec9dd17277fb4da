"""The answer of `--why` when nodes are hidden from tenants."""

from fleet.ledger.apply import apply
from fleet.ledger.db.database import Database
from fleet.ledger.plan import Plan
from fleet.ledger.records import instances
from fleet.ledger.records.events import Event
from fleet.model.access.actor import FLEET
from fleet.services.explaining.why import why
from fleet.services.scheduling import redaction
from fleet.services.scheduling.placed_event import MOVE_BEGUN
from tests.support.services.placement_setup import context, created, node


def test_tenant_still_sees_waiver_and_later_move(db: Database) -> None:
    ctx = context(db)
    node(db, ctx, "own", cpus=8, cpu_load_1=8.0)
    node(db, ctx, "secret", cpus=8, cpu_load_1=80.0)
    uuid = created(ctx).uuid
    apply(db, [Plan(events=(Event("instance", uuid, MOVE_BEGUN, {"node": "next", "decision": "d-2"}, by=FLEET),))])

    answer = redaction.why(why(ctx, instances.get(db, uuid), "secret", hide_nodes=True).model_dump())

    expected, waiver, move = answer["sentences"][-3:]
    assert expected == "Only the admin can see the result for the expected node."
    assert waiver.endswith("the demand clause was waived.")
    assert move.startswith("A move to next began")
    assert "secret" not in str(answer)

"""The queries for copies and for the deletes behind them, on both databases."""

from fleet.ledger.records.queue import copies
from fleet.model.access.actor import FLEET
from fleet.services.operations.creation.fork import fork
from fleet.services.operations.deletion.delete import delete_instance
from tests.support.services import placement_setup
from tests.support.services.fork_setup import body
from tests.support.services.reschedule_setup import running


def test_only_a_delete_behind_a_copy_keeps_its_state(db):
    ctx = placement_setup.context(db)
    placement_setup.node(db, ctx, "a")
    source = running(ctx, {})
    other = running(ctx, {})
    forked = fork(ctx, source.uuid, body(), by=FLEET)

    states = [delete_instance(ctx, instance.uuid, None, by=FLEET).state for instance in (source, other)]

    assert states == ["running", "deleting"]
    assert copies.requested_of(db, source.uuid) == copies.forks_of(db, source.uuid) == [forked.operation_id]
    assert copies.with_waiting_delete(db, [source.uuid, other.uuid]) == {source.uuid}

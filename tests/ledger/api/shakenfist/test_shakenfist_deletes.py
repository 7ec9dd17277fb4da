"""What a client of `/sf` learns of a delete behind a copy."""

import json
from uuid import UUID

import anyio
import pytest

from fleet.api.shakenfist import deletes, waiting
from fleet.ledger.plan import Plan
from fleet.ledger.records import operations
from fleet.ledger.records.operations import Ending
from fleet.model.access.actor import FLEET
from fleet.model.errors import Conflict
from fleet.model.lifecycle import OperationState
from fleet.services.access.authentication import Caller
from fleet.services.operations.creation.fork import fork
from fleet.services.operations.engine.submit import submit
from tests.support.services import placement_setup
from tests.support.services.fork_setup import body
from tests.support.services.reschedule_setup import running

ADMIN = Caller(namespace="system", key="k")


def test_delete_behind_a_copy_shows_its_wait_and_reports_its_failure(db, monkeypatch):
    ctx = placement_setup.context(db)
    placement_setup.node(db, ctx, "a")
    source = running(ctx, {})
    fork(ctx, source.uuid, body(), by=FLEET)
    monkeypatch.setattr(deletes, "why_not_as_sent", lambda *_: None)

    with monkeypatch.context() as impatient:
        impatient.setattr(waiting, "WAIT_SECONDS_MAX", 0)
        answer = anyio.run(deletes.delete, ctx, ADMIN, UUID(source.uuid))
    assert json.loads(answer.body)["state"] == "delete-wait"

    async def fail_meanwhile(_seconds):
        (delete,) = [queued for queued in operations.unfinished(db, source.uuid) if queued.kind == "delete"]
        submit(ctx, Plan(changes=(Ending(delete.uuid, "the fork has failed", state=OperationState.FAILED),)))

    monkeypatch.setattr(waiting, "sleep", fail_meanwhile)
    with pytest.raises(Conflict, match="the fork has failed"):
        anyio.run(deletes.delete, ctx, ADMIN, UUID(source.uuid))

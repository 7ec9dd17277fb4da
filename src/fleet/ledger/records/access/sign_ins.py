"""The audit entries of sign-ins. Each command signs in, so they have a timeline of their own."""

from collections.abc import Mapping
from typing import Any, Final

from sqlalchemy import Connection

from fleet.ledger.db.statements import Batch
from fleet.ledger.records import events
from fleet.model.access.actor import Actor

MESSAGE: Final = "signed in"


def record(target: Connection | Batch, by: Actor, payload: Mapping[str, Any]) -> None:
    events.record(target, "cluster", events.SIGN_INS, MESSAGE, payload, by=by)

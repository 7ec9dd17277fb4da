"""Queries that reveal a connection which two threads or processes share."""

from __future__ import annotations

from fleet.ledger.db.database import Database
from fleet.model.capacity.admission import Admitted
from tests.support.ledger import fleet_setup
from tests.support.ledger.fleet_setup import ask
from tests.support.races import race_runner


def work_mixed(db: Database, node_id: int, rounds: int) -> list[str]:
    """Run queries with results unique to this thread; return the results that belong to another."""
    wrong = []
    for _ in range(rounds):
        wanted = ask(node_id)
        outcome = race_runner.until_decided(db, lambda: None, race_runner.guarded, wanted)
        held = fleet_setup.rows(
            db, "SELECT instance_uuid FROM charges WHERE instance_uuid = :u", u=wanted.instance_uuid
        )
        if not isinstance(outcome, Admitted) or held != [{"instance_uuid": wanted.instance_uuid}]:
            wrong.append(f"{outcome} {held}")
        fleet_setup.delete(db, wanted.instance_uuid)
    return wrong

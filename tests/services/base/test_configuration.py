"""Live configuration: a configured strategy that is no longer installed is logged once, by name."""

from __future__ import annotations

from structlog.testing import capture_logs

from fleet.ledger.db.database import Database
from fleet.ledger.records.control_plane import cluster_config
from fleet.model.access.actor import FLEET
from fleet.services.base.configuration import Configuration, strategy_problem


def test_uninstalled_strategy_is_logged_once(db: Database) -> None:
    clock = [0.0]
    configuration = Configuration(db, lambda: clock[0])
    assert strategy_problem(configuration()) is None
    # `fleet ctl set-config` wrote this while the package was installed.
    cluster_config.store(db, "PLACEMENT_STRATEGY", "by-rack", by=FLEET)

    with capture_logs() as logs:
        for _ in range(3):
            clock[0] += 60
            found = configuration()

    problem = strategy_problem(found)
    assert problem is not None
    assert problem.startswith("the strategy 'by-rack' of PLACEMENT_STRATEGY is not installed in this process")
    assert [(entry["event"], entry["problem"]) for entry in logs] == [("config.strategy_unknown", problem)]

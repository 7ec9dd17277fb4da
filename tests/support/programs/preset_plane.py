"""An embedded control plane whose cluster-wide settings are stored before its first process starts.

Each process caches the settings and the networks. A change through the API reaches only the worker that has answered
at once, and that includes a change of `SCHEDULER_CACHE_TIMEOUT` itself.
"""

import os
from collections.abc import Mapping
from contextlib import closing
from pathlib import Path
from typing import Any, Final

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql
from fleet.ledger.records.control_plane import cluster_config
from fleet.model.access.actor import FLEET
from fleet.trial.control_plane import LocalControlPlane
from tests.servers import free_port
from tests.support.databases.quick_schema import migrate_quickly
from tests.support.ledger.example_settings import state_example_settings
from tests.support.ledger.fleet_setup import give_name
from tests.support.programs.forking_plane import ForkingPlane
from tests.support.scale.sizes import SOAK

NO_CACHE: Final = {"SCHEDULER_CACHE_TIMEOUT": "0"}
"""Each process then sees a later change of a setting or of a network as soon as its request has returned."""
SLOW_PACE: Final = {"RECOVERY_PACE": "normal"}
"""A loaded machine then makes no node `missing`, and no sample overwrites within seconds what a test has stored."""


def make_namesake(plane: LocalControlPlane, uuid: str, name: str) -> None:
    with closing(Database(plane.database_url or f"sqlite:///{plane.state / 'fleet.db'}")) as db:
        give_name(db, uuid, name)


def mark_panicked(plane: LocalControlPlane, uuid: str) -> None:
    with closing(Database(plane.database_url or f"sqlite:///{plane.state / 'fleet.db'}")) as db:
        db.unit(lambda conn: Sql("UPDATE instances SET panicked = 1 WHERE uuid = :uuid").run(conn, uuid=uuid))


def preset_plane(state: Path, settings: Mapping[str, str], **options: Any) -> LocalControlPlane:
    """Return the control plane, which has not started yet. `options` are its other fields."""
    # The benchmarks and the soak tests measure the daemons, so they run the installed commands.
    may_fork = "PYTEST_CURRENT_TEST" in os.environ and not SOAK
    kind = ForkingPlane if may_fork else LocalControlPlane
    plane = kind(port=free_port(), state=state, **options)
    state.mkdir(parents=True, exist_ok=True, mode=0o700)
    (state / "lock").touch()  # without it, the control plane takes the ledger for another program's file
    with closing(Database(plane.database_url or f"sqlite:///{state / 'fleet.db'}")) as db:
        migrate_quickly(db)
        state_example_settings(db)
        for key, value in {**SLOW_PACE, **settings}.items():
            cluster_config.store(db, key, value, by=FLEET)
    return plane

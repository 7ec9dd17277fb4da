"""The settings that the specification's examples assume, for the tests that are not about a cluster's defaults."""

from typing import Final

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql
from fleet.model.config.cluster_config import DOCUMENT_DEFAULTS, ClusterConfig

EXAMPLE_CONFIG: Final = ClusterConfig.from_document({})

STATE = Sql("INSERT {ignore} INTO config (name, value, updated_at) VALUES (:name, :value, 0)")


def state_example_settings(db: Database) -> None:
    """Call this before the first sample. A stored value stays, and no event is recorded."""

    def write(conn: Connection) -> None:
        for name, value in DOCUMENT_DEFAULTS.items():
            if name != "CPU_MODEL":  # no example depends on it, and real guests should have the default
                STATE.run(conn, name=name, value=value)

    db.unit(write)

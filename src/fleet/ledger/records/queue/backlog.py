"""The columns by which a worker orders its backlog of operations."""

from collections.abc import Collection
from typing import Any

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql

DESCRIBE = Sql("SELECT uuid, node_id, namespace, kind, step FROM operations WHERE uuid IN :uuids")


def describe(db: Database, uuids: Collection[str]) -> list[dict[str, Any]]:
    return DESCRIBE.all(db, uuids=uuids) if uuids else []

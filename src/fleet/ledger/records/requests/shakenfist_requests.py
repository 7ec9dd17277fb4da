"""The requests that created instances through `/sf`, as they were sent.

They hold user data, so they are no part of `InstanceView`. They are no part of the stored request either, because
tenants, forks and nodes can write that.
"""

import json
from collections.abc import Collection
from typing import Any

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql

OF_INSTANCES = Sql(
    "SELECT uuid, shakenfist_request FROM instances WHERE uuid IN :uuids AND shakenfist_request IS NOT NULL"
)


def of_instances(db: Database, uuids: Collection[str]) -> dict[str, dict[str, Any]]:
    """Return the requests by uuid. An instance that was created in another way has none."""
    return {row["uuid"]: json.loads(row["shakenfist_request"]) for row in OF_INSTANCES.all(db, uuids=uuids)}

"""The names of the instances in the audit trail. Their events have only the uuid, and a name can be used again."""

from collections.abc import Collection
from typing import Final

from fleet.ledger.db.database import Database
from fleet.ledger.db.row_by_row import chunks
from fleet.ledger.db.statements import Sql
from fleet.ledger.records import short_ids
from fleet.ledger.records.instance_queries import instance_search
from fleet.names import qualified

NAMESAKES_MAX: Final = 25  # of the existing instances, and again of the deleted ones
UUIDS_PER_READ: Final = 500

NAMES = Sql("SELECT uuid, namespace, name FROM instances WHERE uuid IN :uuids")


def instances_named(db: Database, reference: str) -> list[str]:
    """Return the uuids of the newest instances called `NAMESPACE/NAME`, or `NAME` in any namespace.

    If none has the name, it may be a short id.
    """
    namespace, _, name = reference.rpartition("/")
    uuids = []
    for state in (None, "deleted"):
        selection = instance_search.selection_of(namespace or None, None, {"name": name, "state": state})
        uuids += [position.uuid for position in instance_search.positions(db, selection, NAMESAKES_MAX)]
    if not uuids:
        uuid = short_ids.whole_id(db, "instance", reference)
        return [uuid] if uuid else []
    return list(dict.fromkeys(uuids))  # one may have been deleted between the two reads


def by_uuid(db: Database, uuids: Collection[str]) -> dict[str, str]:
    """Deleted instances are included, until retention removes them."""
    rows = [row for chunk in chunks(sorted(uuids), UUIDS_PER_READ) for row in NAMES.all(db, uuids=chunk)]
    return {row["uuid"]: qualified(row["namespace"], row["name"]) for row in rows}

"""What a name means in the audit trail. An instance's events have only its uuid, and a name can be used again."""

from collections.abc import Collection
from typing import Final

from fleet.ledger.db.database import Database
from fleet.ledger.db.row_by_row import chunks
from fleet.ledger.db.statements import Sql
from fleet.ledger.networks import records
from fleet.ledger.records import images, short_ids
from fleet.ledger.records.events import OBJECT_TYPES, Part
from fleet.ledger.records.instance_queries import instance_search
from fleet.model.access.reach import Reach
from fleet.model.config.cluster_config import CLUSTER_KEYS
from fleet.model.request import is_name
from fleet.names import qualified

NAMESAKES_MAX: Final = 25  # of the existing instances, and again of the deleted ones
KEY_OWNERS_MAX: Final = 25
UUIDS_PER_READ: Final = 500

NAMES = Sql("SELECT uuid, namespace, name FROM instances WHERE uuid IN :uuids")
# A deleted key has no row, so the other namespaces follow those that have the key now.
KEY_OWNERS = Sql("""
    SELECT n.name FROM namespaces n LEFT JOIN namespace_keys k ON k.namespace = n.name AND k.name = :name
    ORDER BY k.name IS NULL, n.name LIMIT :limit
""")
HAS_TIMELINE = Sql("SELECT 1 FROM events WHERE object_type IN :types AND object_id = :name LIMIT 1")
HAS_ACTED = Sql("SELECT 1 FROM events WHERE actor = :actor LIMIT 1")


def instances_named(db: Database, reference: str) -> list[str]:
    """Return the uuids of the newest instances called `NAMESPACE/NAME`, or `NAME` in any namespace.

    If none has the name, it may be a short id.
    """
    namespace, _, name = reference.rpartition("/")
    uuids = []
    for state in (None, "deleted"):
        selection = instance_search.selection_of(Reach.of(namespace or None), None, {"name": name, "state": state})
        uuids += [position.uuid for position in instance_search.positions(db, selection, NAMESAKES_MAX)]
    if not uuids:
        uuid = short_ids.whole_id(db, "instance", reference)
        return [uuid] if uuid else []
    return list(dict.fromkeys(uuids))  # one may have been deleted between the two reads


def parts_named(db: Database, reference: str, *, is_instance: bool) -> list[Part]:
    """Return the setting, network, image and keys that may be called so. A key may be written `NAMESPACE/NAME`.

    No index finds a key's bare name, or a deleted object. So the name of an instance, a node or a namespace, which
    most searches have, leaves these out.
    """
    namespace, _, name = reference.rpartition("/")
    if not is_name(name):
        return []
    if namespace:
        return [Part("namespace", namespace, "key", name)]
    is_unexplained = not is_instance and not HAS_TIMELINE.scalar(db, types=OBJECT_TYPES, name=name)
    parts = [Part("namespace", owner, "key", name) for owner in _key_owners(db, name)] if is_unexplained else []
    if is_unexplained or records.listing(db, name):
        parts.append(Part("cluster", "cluster", "name", name))
    if is_unexplained or images.get(db, name):
        parts.append(Part("cluster", "images", "image", name))
    if name.upper() in CLUSTER_KEYS:
        parts.append(Part("cluster", "config", "key", name.upper()))
    return parts


def actors_named(db: Database, name: str) -> list[str]:
    """Return `NAMESPACE/NAME` for each key of that name that has caused an event."""
    actors = [f"{owner}/{name}" for owner in _key_owners(db, name)] if is_name(name) else []
    return [actor for actor in actors if HAS_ACTED.scalar(db, actor=actor)]


def _key_owners(db: Database, name: str) -> list[str]:
    return KEY_OWNERS.scalars(db, name=name, limit=KEY_OWNERS_MAX)


def by_uuid(db: Database, uuids: Collection[str]) -> dict[str, str]:
    """Deleted instances are included, until retention removes them."""
    rows = [row for chunk in chunks(sorted(uuids), UUIDS_PER_READ) for row in NAMES.all(db, uuids=chunk)]
    return {row["uuid"]: qualified(row["namespace"], row["name"]) for row in rows}

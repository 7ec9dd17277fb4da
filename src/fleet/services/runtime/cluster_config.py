"""Reading and setting cluster-wide configuration keys, for the API and `fleet ctl`."""

from collections.abc import Mapping
from typing import Any

from fleet.ledger.db.database import Database
from fleet.ledger.records import cluster_config
from fleet.ledger.records.cluster_config import ConfigEntry
from fleet.model.cluster_config import cluster_key, parse_cluster_value
from fleet.model.timestamps import iso
from fleet.placement.stage import strategy_named

listing = cluster_config.listing
get = cluster_config.entry
reset = cluster_config.reset


def put(db: Database, key: str, value: str, *, by: str, reservations: Mapping[str, Any] | None = None) -> ConfigEntry:
    """Validate and store a value. A change writes an event that names the caller."""
    name = cluster_key(key).name
    parsed = parse_cluster_value(key, value)
    if name == "PLACEMENT_STRATEGY":
        # The table checks the form; only the strategies themselves know their names.
        strategy_named(str(parsed), name)
    return cluster_config.store(db, key, value, by=by, reservations=reservations)


def shown(entry: ConfigEntry) -> dict[str, Any]:
    return {
        "key": entry.key,
        "value": entry.value,
        "default": entry.default,
        "is_set": entry.is_set,
        "updated_at": iso(entry.updated_at_us),
        "updated_by": entry.updated_by or None,
        "meaning": entry.meaning,
    }

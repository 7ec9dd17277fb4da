"""The stored cluster-wide settings. A key without a row has its default. Rows of newer versions are ignored.

The defaults of recovery follow a `RecoveryBasis`, which the leading reconciler stores.
An unknown key or an invalid value raises `ConfigError`.
"""

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass, replace
from typing import Any

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Source, Sql
from fleet.ledger.nodes import samples
from fleet.ledger.records import events
from fleet.ledger.records.control_plane import summaries
from fleet.ledger.records.control_plane.summaries import Subject
from fleet.model.access.actor import ACTOR_CHARACTERS_MAX, FLEET, Actor
from fleet.model.config.cluster_config import CLUSTER_KEYS, ClusterConfig, cluster_key, default_of, parse_cluster_value
from fleet.model.config.config_value import format_value
from fleet.model.config.recovery_defaults import RecoveryBasis
from fleet.model.expected_values import Values, require_unchanged

CHANGED = "configuration changed"
DEFAULT_CHANGED = "default changed"
RATIOS = {"CPU_OVERCOMMIT_RATIO": "cpus", "RAM_OVERCOMMIT_RATIO": "memory_mb", "DISK_OVERCOMMIT_RATIO": "disk_gb"}

READ_ALL = Sql("SELECT name, value, updated_at, updated_by FROM config")
# One statement, because some admissions read the settings under their locks.
READ_WITH_BASIS = Sql(f"""
    SELECT name, value, NULL AS basis FROM config
    UNION ALL SELECT NULL, NULL, content FROM summaries WHERE name = '{Subject.RECOVERY_BASIS}'
""")
# Locks the row even if it does not exist yet. The empty value is never committed.
LOCK = Sql("INSERT INTO config (name, value, updated_at) VALUES (:name, '', 0) {or_update} name = name")
READ = Sql("SELECT value FROM config WHERE name = :name")
STORE = Sql("UPDATE config SET value = :value, updated_at = {now}, updated_by = :by WHERE name = :name")
DELETE = Sql("DELETE FROM config WHERE name = :name")


@dataclass(frozen=True, slots=True)
class ConfigEntry:
    key: str
    value: str
    default: str
    meaning: str
    is_set: bool
    updated_at_us: int | None  # the last change or reset, if one is known
    updated_by: str

    @property
    def accepted(self) -> str:
        return CLUSTER_KEYS[self.key].parser.accepted


def load(db: Database | Connection) -> ClusterConfig:
    stored, basis = _read(db)
    return ClusterConfig.from_mapping(basis.defaults | stored)


def load_with(db: Database, changed: ConfigEntry) -> ClusterConfig:
    """Return the settings after a change, also if that was a dry run."""
    stored, basis = _read(db)
    stored.pop(changed.key, None)
    own = {changed.key: changed.value} if changed.is_set else {}
    return ClusterConfig.from_mapping(basis.defaults | stored | own)


def _read(source: Source) -> tuple[dict[str, str], RecoveryBasis]:
    stored = {}
    basis = RecoveryBasis()
    for row in READ_WITH_BASIS.all(source):
        if row["basis"] is not None:
            basis = RecoveryBasis(**json.loads(row["basis"]))
        elif row["name"] in CLUSTER_KEYS:
            stored[row["name"]] = row["value"]
    return stored, basis


def stored_basis(source: Source) -> RecoveryBasis | None:
    summary = summaries.get(source, Subject.RECOVERY_BASIS)
    return RecoveryBasis(**summary.body) if summary else None


def store_basis(conn: Connection, basis: RecoveryBasis) -> None:
    """Each setting that changes with the basis gets an event, except at the fleet's first start."""
    earlier = stored_basis(conn)
    summaries.store(conn, Subject.RECOVERY_BASIS, asdict(basis))
    if earlier is None:
        return
    stored, _ = _read(conn)
    for name, new in basis.defaults.items():
        old = earlier.defaults[name]
        if name not in stored and new != old:
            events.record(conn, "cluster", "config", DEFAULT_CHANGED, {"key": name, "old": old, "new": new}, by=FLEET)


def store(
    db: Database,
    key: str,
    value: str | None,
    *,
    expected: Values | None = None,
    by: Actor,
    reservations: Mapping[str, Any] | None = None,
) -> ConfigEntry:
    """Set a key, or reset it with None. An overcommit ratio changes the limits of all nodes before this returns.

    `reservations` are this machine's own settings, which apply to nodes that publish none.
    """
    name = cluster_key(key).name
    new = None if value is None else format_value(parse_cluster_value(key, value))

    def write(conn: Connection) -> None:
        LOCK.run(conn, name=name)
        old = READ.scalar(conn, name=name) or None
        if new is None:
            DELETE.run(conn, name=name)
        elif new != old:
            STORE.run(conn, name=name, value=new, by=by[:ACTOR_CHARACTERS_MAX])
        if new != old:
            default = default_of(name, *_read(conn))
            require_unchanged(expected, {"value": old or default}, {"value": new or default})
            values = {"key": name, "old": old or default, "new": new or default}
            payload = {**values, "old_is_default": old is None, "new_is_default": new is None}
            events.record(conn, "cluster", "config", CHANGED, payload, by=by)

    db.unit(write)
    if db.is_dry_run:
        present = entry(db, name)
        return replace(present, value=present.default if new is None else new, is_set=new is not None)
    if name in RATIOS:
        samples.recompute_limits(db, RATIOS[name], lambda conn: replace(load(conn), **(reservations or {})))
    return entry(db, name)


def reset(
    db: Database,
    key: str,
    *,
    expected: Values | None = None,
    by: Actor,
    reservations: Mapping[str, Any] | None = None,
) -> ConfigEntry:
    return store(db, key, None, expected=expected, by=by, reservations=reservations)


def entry(db: Database, key: str) -> ConfigEntry:
    name = cluster_key(key).name
    return next(found for found in listing(db) if found.key == name)


def listing(db: Database) -> list[ConfigEntry]:
    """Return every key, stored or not."""
    rows = READ_ALL.all(db)
    values = {row["name"]: row["value"] for row in rows}
    # A key that was reset has no row, so its last change comes from the events.
    history = reversed(events.listing(db, "cluster", "config", limit=events.LIST_MAX))
    changes = {event.payload.get("key"): (event.at_us, event.payload.get("by", "")) for event in history}
    changes |= {row["name"]: (row["updated_at"], row["updated_by"]) for row in rows}
    basis = stored_basis(db) or RecoveryBasis()
    entries = []
    for name, key in CLUSTER_KEYS.items():
        at, by = changes.get(name, (None, ""))
        default = default_of(name, values, basis)
        entries.append(ConfigEntry(name, values.get(name, default), default, key.meaning, name in values, at, by))
    return entries

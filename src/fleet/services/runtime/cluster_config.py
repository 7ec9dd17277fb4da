"""Reading and setting cluster-wide configuration keys, for the API and `fleet ctl`."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from fleet.ledger.claims import claim_views
from fleet.ledger.db.database import Database
from fleet.ledger.nodes import abilities, node_registry, supplies
from fleet.ledger.records.control_plane import cluster_config
from fleet.ledger.records.control_plane.cluster_config import ConfigEntry
from fleet.model.access.actor import Actor
from fleet.model.base.timestamps import iso
from fleet.model.config.cluster_config import ClusterConfig, cluster_key, parse_cluster_value
from fleet.model.disks import DEFAULT_POOL
from fleet.model.domains import machine_types
from fleet.model.expected_values import Values
from fleet.model.input_errors import invalid
from fleet.model.storage import storage_pools
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.stage import strategy_named
from fleet.services.runtime import capacity_warnings

listing = cluster_config.listing
get = cluster_config.entry
reset = cluster_config.reset


def put(
    db: Database,
    key: str,
    value: str,
    *,
    expected: Values | None = None,
    by: Actor,
    reservations: Mapping[str, Any] | None = None,
) -> ConfigEntry:
    """Validate and store a value. A change writes an event that names the caller."""
    name = cluster_key(key).name
    parsed = parse_cluster_value(key, value)
    if name == "PLACEMENT_STRATEGY":
        # The table checks the form; only the strategies themselves know their names.
        strategy_named(str(parsed), name)
    if name == "NEW_DISKS_POOL":
        _require_pool(db, str(parsed))
    if name == "MACHINE_TYPE" and parsed != cluster_config.load(db).machine_type:
        _require_machine_type(db, str(parsed))
    return cluster_config.store(db, key, value, expected=expected, by=by, reservations=reservations)


def _require_pool(db: Database, pool: str) -> None:
    """A misspelled pool would refuse every create. But a new fleet gets its settings before its first node."""
    declared = supplies.declared_names(db)
    is_known = (
        pool in {DEFAULT_POOL, cluster_config.load(db).new_disks_pool} or storage_pools.resource_name(pool) in declared
    )
    if not is_known and node_registry.listing(db, 1):
        raise invalid("NEW_DISKS_POOL", storage_pools.unknown_pool(pool, declared))


def _require_machine_type(db: Database, setting: str) -> None:
    """A misspelled type would refuse every create on its architecture."""
    offered = abilities.machine_types(db)
    for name in setting.split(","):
        if machine_types.lacks_named(name, offered):
            raise invalid("MACHINE_TYPE", f"no node has the machine type {name}; see `virsh capabilities` on a node")


def warnings_after(
    db: Database, frame: FleetColumns, changed: ConfigEntry, reservations: Mapping[str, Any] | None = None
) -> list[str]:
    config = replace(cluster_config.load_with(db, changed), **(reservations or {}))
    by_default = replace(cluster_config.load_with(db, replace(changed, is_set=False)), **(reservations or {}))
    return [
        *capacity_warnings.about(db, frame, changed.key, config, by_default),
        *_closed_pool_warnings(db, config, changed),
        *_new_disks_warnings(db, config, changed),
    ]


def _closed_pool_warnings(db: Database, config: ClusterConfig, changed: ConfigEntry) -> list[str]:
    """An unknown pool is no error: closing it before a node has it leaves tenants no moment to use it."""
    closed = config.pools_closed_to_tenants
    warnings = []
    if changed.key == "POOLS_CLOSED_TO_TENANTS":
        declared = supplies.declared_names(db)
        known = {DEFAULT_POOL, *map(storage_pools.pool_of, declared)}
        warnings += [storage_pools.unknown_pool(pool, declared) for pool in closed if pool not in known]
    if changed.key in {"POOLS_CLOSED_TO_TENANTS", "NEW_DISKS_POOL"} and config.new_disks_pool in closed:
        warnings.append(
            f"new disks go to the closed pool {config.new_disks_pool}, so tenants must name another one; "
            "set NEW_DISKS_POOL to an open pool"
        )
    return warnings


def _new_disks_warnings(db: Database, config: ClusterConfig, changed: ConfigEntry) -> list[str]:
    """Name what does not cover the pool of new disks: each claim that lacks a limit on it, and auto-spawn."""
    if config.new_disks_pool == DEFAULT_POOL:
        return []
    warnings = []
    is_hard = config.claim_enforcement == "hard"
    if changed.key == "NEW_DISKS_POOL" or (changed.key == "CLAIM_ENFORCEMENT" and is_hard):
        warnings += _claim_warnings(db, config.new_disks_pool, is_hard=is_hard)
    if config.auto_spawn and changed.key in {"NEW_DISKS_POOL", "AUTO_SPAWN"}:
        warnings.append(
            f"AUTO_SPAWN orders no node for an instance with a disk in pool {config.new_disks_pool}, "
            f"where new disks go; create with `--pool {DEFAULT_POOL}`, or add nodes by hand"
        )
    return warnings


def _claim_warnings(db: Database, pool: str, *, is_hard: bool) -> list[str]:
    resource = storage_pools.resource_name(pool)
    effect = "refuses new root disks there" if is_hard else "does not count the disks there"
    return [
        f"the claim of namespace {namespace} has no limit on pool {pool}, so it {effect}; "
        f"run `fleet claim update {namespace} {uuid} --resource {resource}=GIB`"
        for namespace, uuid in claim_views.without_limit_on(db, resource).items()
    ]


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

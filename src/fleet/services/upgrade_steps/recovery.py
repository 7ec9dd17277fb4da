"""How an upgraded fleet gets the recovery that a new fleet has by default."""

from fleet.ledger.db.database import Database
from fleet.ledger.nodes import recovery_obstacles
from fleet.ledger.records.control_plane import cluster_config
from fleet.model.access.actor import UPGRADE
from fleet.model.config.recovery_defaults import AUTOMATIC_KEYS
from fleet.model.fencing.recovery_pace import FAST_NODES_MAX


def steps(db: Database) -> list[str]:
    kept = {entry.key for entry in cluster_config.listing(db) if entry.is_set and entry.updated_by == UPGRADE}
    found = []
    automatic = [name for name in AUTOMATIC_KEYS if name in kept]
    if automatic:
        found.append(
            "In a new fleet, a fence device turns automatic recovery on; this fleet keeps its settings. "
            f"For the new behaviour, run `fleet ctl unset-config KEY` for {', '.join(automatic)}."
        )
    if "FENCE_CONTROL_HOSTS" in kept:
        found.append(
            "This fleet does not fence a host of its control plane automatically. To allow that, as "
            "`sf_fence_control_hosts: true` did, run `fleet ctl unset-config FENCE_CONTROL_HOSTS`."
        )
    if "RECOVERY_PACE" in kept and not recovery_obstacles.has_more_nodes_than(db, FAST_NODES_MAX):
        found.append(
            "A new fleet of this size finds a dead node after 25 seconds, and this one after two minutes. "
            "For the fast pace, run `fleet ctl unset-config RECOVERY_PACE`."
        )
    return found

"""The probes. `of_attention.py`, `flapping.py` and `notifications/own_troubles.py` find the other kinds."""

from collections.abc import Mapping

from fleet.model.fencing.fence_devices import FenceDevice
from fleet.services.base.context import Context
from fleet.services.conditions import (
    of_collectors,
    of_fencing,
    of_guest_backups,
    of_guests,
    of_hosts,
    of_keys,
    of_memory,
    of_nodes,
    of_offsite,
    of_provider,
    of_recovery,
    of_releases,
    of_revocations,
    of_servers,
    of_snapshots,
    of_status,
    of_storage,
)
from fleet.services.conditions.probes import Probe


def probes(ctx: Context, devices: Mapping[str, FenceDevice]) -> list[Probe]:
    db = ctx.database
    return [
        *ledger_probes(ctx),
        of_fencing.device_probe(db, devices),
        of_servers.database_probe(db, devices),
        of_servers.redis_probe(db, ctx.settings.redis_url, devices),
        of_status.probe(ctx, devices),
    ]


def ledger_probes(ctx: Context) -> list[Probe]:
    """These need nothing but the ledger, so an API can run them too."""
    db = ctx.database
    return [
        of_fencing.failure_probe(db),
        of_recovery.probe(ctx),
        of_releases.probe(db),
        of_storage.pool_probe(db),
        of_storage.store_probe(db),
        of_snapshots.damage_probe(db),
        of_snapshots.backlog_probe(db),
        of_snapshots.freeze_probe(db),
        of_guest_backups.probe(db),
        of_offsite.probe(db),
        of_hosts.probe(db),
        of_collectors.probe(db),
        of_keys.probe(db),
        of_provider.probe(db),
        of_revocations.probe(db),
        of_nodes.probe(db),
        of_nodes.cordon_probe(ctx),
        of_memory.probe(db),
        of_guests.probe(db),
    ]

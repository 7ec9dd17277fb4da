"""A ledger without a backup is new, but its fleet is not. So the rebuild takes back the defaults of a new fleet.

| the default                        | after the rebuild                                                     |
|------------------------------------|-----------------------------------------------------------------------|
| recovery follows the fence devices | is off, as after an upgrade: the fleet may never have switched a host |
| the nightly snapshot policy        | covers only the namespaces that the store shows to have had a policy  |

The policy stays for all if the store shows that the cluster had one, because it is the tenants' minimum.
What the operator has set in the new ledger stays.
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Final

from fleet.ledger.capacity.cluster import now_us
from fleet.ledger.db.database import Database
from fleet.ledger.records import instances
from fleet.ledger.records.access import namespaces
from fleet.ledger.records.control_plane import cluster_config
from fleet.ledger.records.snapshots import snapshot_policies
from fleet.model.access.actor import Actor
from fleet.model.config.recovery_defaults import AUTOMATIC_KEYS
from fleet.model.domains.domain import Domain
from fleet.model.errors import Conflict
from fleet.model.snapshots.disk_snapshot import DiskSnapshot
from fleet.model.snapshots.snapshot_coverage import RECENT_DAYS, PolicyUse
from fleet.model.snapshots.snapshot_policy import CLUSTER
from fleet.services.audit.adopt import namespace_of
from fleet.services.audit.domain_audit import Audit
from fleet.services.disk_snapshots.store import DiskSnapshotStore

CAUTIOUS_RECOVERY: Final = dict.fromkeys((*AUTOMATIC_KEYS, "FENCE_CONTROL_HOSTS"), "false") | {
    "RECOVERY_PACE": "normal"
}


def take_back(db: Database, store: DiskSnapshotStore, audit: Audit, by: Actor, *, dry_run: bool) -> list[str]:
    """Return sentences for the operator. Call this before the first instance is recorded; later it does nothing."""
    domains = [found.domain for found in audit.differences if found.domain and found.domain.owned]
    if not domains or instances.has_any(db):
        return []
    return [*_hold_recovery(db, by, dry_run=dry_run), *_narrow_policy(db, store, domains, by, dry_run=dry_run)]


def _hold_recovery(db: Database, by: Actor, *, dry_run: bool) -> Iterator[str]:
    unset = [entry.key for entry in cluster_config.listing(db) if entry.key in CAUTIOUS_RECOVERY and not entry.is_set]
    if not unset:
        return
    if not dry_run:
        for key in unset:
            cluster_config.store(db, key, CAUTIOUS_RECOVERY[key], by=by)
    values = ", ".join(f"{key}={CAUTIOUS_RECOVERY[key]}" for key in unset)
    yield (
        f"The settings of recovery are lost, so the rebuild sets {values}. "
        "For the defaults of a new fleet, run `fleet ctl unset-config KEY` for each."
    )


def _narrow_policy(
    db: Database, store: DiskSnapshotStore, domains: Sequence[Domain], by: Actor, *, dry_run: bool
) -> Iterator[str]:
    nightly = snapshot_policies.get(db, CLUSTER)
    if nightly is None or not nightly.is_default:
        return
    namespace_by_guest = {domain.uuid: namespace_of(domain) for domain in domains if _follows_policy(domain)}
    recent = _scheduled_lately(db, store)
    # A scheduled snapshot of a guest without a schedule of its own comes from a policy.
    saved = {namespace_by_guest[one.instance_uuid] for one in recent if one.instance_uuid in namespace_by_guest}
    unsaved = set(namespace_by_guest.values()) - saved
    if (saved and not unsaved) or any(snapshot.required for snapshot in recent):
        yield "The snapshot policies are lost, so the nightly policy applies; `fleet snapshot policy show` has it."
        return
    if not dry_run:
        values = {name: getattr(nightly, name) for name in ("every_seconds", "keep", "window", "zone")}
        for namespace in sorted(saved):
            namespaces.ensure(db, namespace)
            if snapshot_policies.get(db, namespace) is None:
                snapshot_policies.change(db, namespace, values, by=by)
        snapshot_policies.remove(db, CLUSTER, by=by)  # last, so that a repeated run completes the work
    covered = f"only these namespaces get a nightly one: {', '.join(sorted(saved))}" if saved else "the fleet gets none"
    yield (
        f"The snapshot policies are lost. By the recent snapshots in the store, {covered}. To back up all guests, "
        "run `fleet snapshot policy set --every 24h --keep 7 --window 01:00-05:00`."
    )


def _follows_policy(domain: Domain) -> bool:
    request = domain.request
    is_exempt = request.get("snapshot_every_seconds") or request.get("snapshot_policy") == PolicyUse.OFF
    return bool(domain.disk_gb) and not domain.adopted and not is_exempt


def _scheduled_lately(db: Database, store: DiskSnapshotStore) -> list[DiskSnapshot]:
    since_us = now_us(db) - RECENT_DAYS * 86_400_000_000
    try:
        uuids = store.uuids()
    except Conflict:  # the rebuild of the snapshots reports this, and each unreadable manifest
        return []
    snapshots = []
    for uuid in uuids:
        with suppress(Conflict):
            snapshots.append(store.manifest(uuid).snapshot)
    return [snapshot for snapshot in snapshots if snapshot.scheduled and snapshot.created_at_us >= since_us]

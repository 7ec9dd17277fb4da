"""What an earlier release cannot read, or would delete, of the guests and files that outlast a rollback.

A release is known here by the ledger format that it writes.
"""

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from fleet.ledger.checks import observed_domains
from fleet.ledger.db.database import Database
from fleet.ledger.records import instances
from fleet.ledger.upgrades.changes import RowChange
from fleet.ledger.upgrades.subjects import Difference
from fleet.model.errors import Conflict
from fleet.services.disk_snapshots.store import DiskSnapshotStore

# stored(0.5.0): this and the next are by the first release that reads them. A domain has its instance's request.
REQUEST_FIELDS: Final = {
    "r0009": (
        *("name", "namespace", "cpus", "memory_mb", "disk_gb", "image", "tags", "affinity", "metadata", "placement"),
        *("placement_rules", "region", "arch", "gpus", "gpu_kind", "gpu_profile", "strategy"),
        *("sleep_after_idle_seconds", "wait_for_capacity_seconds"),
    ),
    "r0012": ("max_cpus", "max_memory_mb", "ssh_keys", "user_data", "networks", "external"),
    "r0017": ("snapshot", "snapshot_every_seconds", "snapshot_keep", "fixed_addresses", "restart"),
    "r0022": ("dedicated", "huge_pages_mb", "data_disks", "custom_resources"),
    "r0027": ("pool", "interfaces", "shutdown_seconds", "disk_iops", "disk_rate_mb", "network_rate_mb"),
    "r0035": ("cdroms", "virtual_hardware", "snapshot_policy", "identity", "variables_reset", "notes", "stopped"),
    "r0044": ("basic_filters",),
}
MANIFEST_FORMATS: Final = {1: "r0017", 2: "r0022", 3: "r0035", 4: "r0035", 5: "r0040"}
TODAYS_GUESTS_SINCE: Final = "r0035"  # stored(0.4.0): it knows neither today's seeds nor today's filters
SIMULATED_NODES_SINCE: Final = "r0035"  # stored(0.4.0): it refuses the newer fields in such a node's file
SAFEGUARDS_SINCE: Final = "r0027"  # stored(0.3.0): it lacks the rules of docs/adr/0045, and those of Galera


class Unreadable(NamedTuple):
    kind: str
    name: str
    problem: str


def unreadable(
    db: Database, store: DiskSnapshotStore, ledger_format: str, changed: Sequence[RowChange]
) -> Iterator[Unreadable]:
    if ledger_format < SAFEGUARDS_SINCE and db.is_galera():
        problem = "the earlier release cannot enforce one writer; go back to a single server first"
        yield Unreadable("database", "Galera", problem)
    if changed and ledger_format < SIMULATED_NODES_SINCE:
        problem = "the earlier release cannot read the file of its simulated guests once this release has written it"
        for node in observed_domains.nodes(db):
            if node.backend == "simulated":
                yield Unreadable("node", node.name, problem)
    for row in changed:
        if row.difference is Difference.REMOVED:
            continue
        name = "/".join(row.names)
        is_added = row.difference is Difference.ADDED
        if row.table == "instances":
            for problem in _problems_of_instance(db, row, ledger_format):
                yield Unreadable("instance", f"{name} ({row.key})", problem)
        elif row.table == "disk_snapshots" and is_added:
            for problem in _problems_of_snapshot(store, row.key, ledger_format):
                yield Unreadable("snapshot", f"{name} ({row.key})", problem)
        elif row.table == "images" and is_added and ledger_format < SAFEGUARDS_SINCE:
            yield Unreadable("image", name, "the earlier release deletes its file from BLOBS_PATH; copy it first")


def _problems_of_instance(db: Database, row: RowChange, ledger_format: str) -> Iterator[str]:
    newer_fields = {name for since, names in REQUEST_FIELDS.items() if since > ledger_format for name in names}
    instance = instances.get(db, row.key) if newer_fields else None
    if instance is None:
        return
    unknown_fields = newer_fields.intersection(instance.request)
    if "basic_filters" in unknown_fields and instance.guest:  # a real domain has them beside its request
        unknown_fields.remove("basic_filters")
        yield "the earlier release has no basic filter, so the guest may lose its filter"
    if unknown_fields:
        unknown = ", ".join(sorted(unknown_fields))
        yield f"the earlier release does not know {unknown}; the guest runs on, but a rebuild may skip it"
    if row.difference is Difference.ADDED:
        if instance.guest and ledger_format < TODAYS_GUESTS_SINCE:
            yield "a newer worker has made its guest; a move or a fork can change its network or its firmware"
    elif ledger_format < SAFEGUARDS_SINCE and not {"node_id", "disk_ids", "request"}.isdisjoint(row.columns):
        yield "the earlier release deletes disks on its ledger's word; change nothing until `audit-domains` agrees"


def _problems_of_snapshot(store: DiskSnapshotStore, uuid: str, ledger_format: str) -> Iterator[str]:
    try:
        manifest_format = store.manifest(uuid).format
    except Conflict as error:
        yield f"a rebuild on this host could not list it: {error.detail}"
        return
    if MANIFEST_FORMATS[manifest_format] > ledger_format:
        problem = f"the earlier release cannot read its manifest of format {manifest_format}"
        yield f"{problem}, and may delete the snapshots that it builds on; its own files stay, but export it first"

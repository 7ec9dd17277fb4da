"""What is in use that an earlier release lacks. A release is known by the ledger format that it writes."""

from typing import Final, NamedTuple

from fleet.ledger.db import migrate
from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql
from fleet.ledger.records.control_plane.summaries import Subject
from fleet.ledger.records.task_state.tasks import IS_OF_BROKEN_HOST
from fleet.model.machine_config import ApiKeys, ControlKeys
from fleet.model.maintenance import Options
from fleet.model.operation_params import (
    CleanParams,
    DestructiveParams,
    DiskMoveParams,
    MigrationParams,
    PowerParams,
    RestoreParams,
)
from fleet.model.shutdown import SHUTDOWN_SECONDS_DEFAULT
from fleet.model.task_params import EvacuationDetails, EvacuationTaskParams, RebalanceDetails

SHOWN_MAX: Final = 100  # for each feature
WRITER_SINCE: Final = "r0026"
PREPARE: Final = "when nothing else is listed, run `fleet ctl prepare-rollback {ledger_format}`"


class _Feature(NamedTuple):
    since: str  # the first format whose release has it
    name: str
    users: Sql  # selects a namespace, a name and a uuid
    remedy: str
    forget: Sql | None = None  # if the users are only records of finished work: deletes them


class _HostKey(NamedTuple):
    since: str
    feature: str
    name: str
    variable: str  # of the inventory


class Blocker(NamedTuple):
    feature: str
    namespace: str
    name: str  # empty for a claim
    uuid: str  # instances can share a name
    remedy: str


def _setting(since: str, name: str, key: str, *, default: str) -> _Feature:
    return _Feature(
        since=since,
        name=name,
        users=Sql(f"""
            SELECT '' AS namespace, name, '' AS uuid FROM config
            WHERE name = '{key}' AND value <> '{default}' LIMIT :limit
        """),
        remedy=f"run `fleet ctl unset-config {key}`, and take the key out of sf_cluster_config",
    )


def _nodes_with_pool_flag(flag: str) -> Sql:
    """`flag` is a field of `PoolSample`. In the search text, a colon would begin a parameter."""
    return Sql(f"""
        SELECT '' AS namespace, n.name, '' AS uuid FROM nodes n JOIN node_metrics m ON m.node_id = n.id
        WHERE n.state <> 'deleted'
            AND INSTR(REPLACE(REPLACE(m.metrics, ' ', ''), ':', '='), '"{flag}"=true') > 0
        ORDER BY n.name LIMIT :limit
    """)


HOST_KEYS: Final = (
    _HostKey("r0033", "notifications", "NOTIFY_FILE", "sf_notify"),
    _HostKey("r0033", "the heartbeat to an outside monitor", "NOTIFY_HEARTBEAT_URL", "sf_notify_heartbeat_url"),
    _HostKey("r0033", "the guests' load in /metrics", "METRICS_GUESTS_MAX", "sf_metrics_guests_max"),
)

FEATURES: Final = (
    _setting("r0023", "strict names", "STRICT_NAMES", default="false"),
    _setting("r0024", "a limit on disk activity", "DISK_BUSY_MS_MAX", default="1200"),
    _setting("r0024", "a limit on the bandwidth of migrations", "MIGRATION_BANDWIDTH_MB", default="0"),
    _setting("r0024", "a limit on the throttling of migrations", "MIGRATION_THROTTLE_SECONDS", default="1800"),
    _setting("r0024", "a named machine type", "MACHINE_TYPE", default="common"),
    _setting("r0024", "a pool for new disks", "NEW_DISKS_POOL", default="default"),
    _setting("r0026", "pools that are closed to tenants", "POOLS_CLOSED_TO_TENANTS", default=""),
    _setting("r0026", "the fast pace of recovery", "RECOVERY_PACE", default="normal"),
    _setting("r0033", "the automatic return of nodes", "AUTO_RETURN", default="false"),
    _setting("r0032", "a default restart policy", "DEFAULT_RESTART", default="no"),
    _setting("r0033", "guests that leave a broken host", "AUTO_LEAVE_BROKEN_HOST", default="false"),
    _setting("r0034", "incremental snapshots", "INCREMENTAL_SNAPSHOTS", default="false"),
    _setting("r0034", "a limit on the rate of scheduled snapshots", "SNAPSHOT_RATE_MB", default="100"),
    _setting("r0034", "a rate for the verification of snapshots", "SNAPSHOT_VERIFY_RATE_MB", default="50"),
    _setting("r0035", "unique names", "UNIQUE_NAMES", default="false"),
    _setting("r0035", "questions before a loss of data", "CONFIRM_DATA_LOSS", default="false"),
    _Feature(
        since="r0035",
        name="an ISO",  # an earlier release would take it for a raw disk
        users=Sql("""
            SELECT '' AS namespace, name, '' AS uuid FROM images WHERE is_iso = 1 AND removed_at IS NULL
            ORDER BY name LIMIT :limit
        """),
        remedy="eject it everywhere, and run `fleet image remove`",
    ),
    _Feature(
        since="r0035",
        name="chosen virtual hardware, such as drives, SATA or a TPM",  # an earlier release cannot read its request
        users=Sql("""
            SELECT namespace, name, uuid FROM instances
            WHERE state <> 'deleted' AND (JSON_EXTRACT(request, '$.virtual_hardware') IS NOT NULL
                OR JSON_EXTRACT(request, '$.variables_reset') IS NOT NULL
                OR JSON_EXTRACT(guest, '$.virtual_hardware') IS NOT NULL)
            ORDER BY namespace, name LIMIT :limit
        """),
        remedy="eject its discs, update it with --no-tablet --no-drives --no-tpm --os linux --disk-bus virtio "
        "--nic-model virtio --clock utc --serial '', and stop and start it. If it is still listed, "
        "take a snapshot and delete the instance; create it from the snapshot after the rollback",
    ),
    _Feature(
        since="r0035",
        name="a create that ends stopped",  # an earlier release cannot read its request
        users=Sql("""
            SELECT namespace, name, uuid FROM instances
            WHERE state <> 'deleted' AND JSON_EXTRACT(request, '$.stopped') IS NOT NULL
            ORDER BY namespace, name LIMIT :limit
        """),
        remedy="take a snapshot and delete the instance; create it from the snapshot after the rollback",
    ),
    _Feature(
        since="r0035",
        name="notes",  # an earlier release cannot read its request
        users=Sql("""
            SELECT namespace, name, uuid FROM instances
            WHERE state <> 'deleted' AND JSON_EXTRACT(request, '$.notes') IS NOT NULL
            ORDER BY namespace, name LIMIT :limit
        """),
        remedy="copy them from `fleet instance show`, and update the instance with --notes ''",
    ),
    _Feature(
        since="r0035",
        name="the state of a TPM",  # an earlier release would leave it behind, or take it for UEFI variables
        users=Sql("""
            SELECT namespace, name, uuid FROM instances
            WHERE state <> 'deleted' AND INSTR(JSON_EXTRACT(guest, '$.features'), '"tpm"') > 0
            ORDER BY namespace, name LIMIT :limit
        """),
        remedy="switch off the disk encryption in its guest, export a snapshot of it, and delete the instance",
    ),
    _Feature(
        since="r0035",
        name="a snapshot with the state of a TPM",
        users=Sql("""
            SELECT namespace, name, uuid FROM disk_snapshots
            WHERE state IN ('creating', 'ready') AND JSON_EXTRACT(guest_settings, '$.had_tpm') IN (1, 'true')
            ORDER BY namespace, name LIMIT :limit
        """),
        remedy="export it if you need its disks, and delete it",
    ),
    _Feature(
        since="r0035",
        name="stored changes of discs",  # an earlier release cannot list the operations of such an instance
        users=Sql("""
            SELECT DISTINCT i.namespace, i.name, i.uuid FROM operations o JOIN instances i ON i.uuid = o.instance_uuid
            WHERE o.kind = 'change_disc' ORDER BY i.namespace, i.name LIMIT :limit
        """),
        remedy=PREPARE,
        forget=Sql("DELETE FROM operations WHERE kind = 'change_disc' AND finished_at IS NOT NULL"),
    ),
    _Feature(
        since="r0034",
        name="a snapshot with an increment",
        users=Sql("""
            SELECT namespace, name, uuid FROM disk_snapshots
            WHERE state IN ('creating', 'ready') AND uuid IN (SELECT holder FROM snapshot_holds)
            ORDER BY namespace, name LIMIT :limit
        """),
        remedy="unset INCREMENTAL_SNAPSHOTS, take a new snapshot of its instance, and delete this one",
    ),
    _Feature(
        since="r0034",
        name="a snapshot whose files are held",  # an earlier release could neither delete it nor read a hidden row
        users=Sql("""
            SELECT namespace, name, uuid FROM disk_snapshots WHERE state = 'hidden' OR pinned = 1
            ORDER BY namespace, name LIMIT :limit
        """),
        remedy="delete the snapshots that build on it, let an off-site copy end, and wait a minute",
    ),
    _Feature(
        since="r0034",
        name="the off-site copy",  # an earlier release would not report one that fails
        users=Sql(f"""
            SELECT '' AS namespace, '' AS name, '' AS uuid FROM summaries
            WHERE name = '{Subject.OFFSITE}' AND JSON_EXTRACT(body, '$.expected_since_us') IS NOT NULL LIMIT :limit
        """),
        remedy="take sf_offsite_repository out of the inventory, and run site.yml; "
        "without the playbooks, run `fleet ctl offsite monitor off`",
    ),
    _Feature(
        since="r0034",
        name="a snapshot policy",  # an earlier release would know neither its window nor new instances
        users=Sql("""
            SELECT CASE WHEN scope = '*' THEN '' ELSE scope END AS namespace, '' AS name, '' AS uuid
            FROM (SELECT scope FROM snapshot_policies
                UNION SELECT policy FROM snapshot_schedules WHERE policy IS NOT NULL) scopes
            ORDER BY scope LIMIT :limit
        """),
        remedy="run `fleet snapshot policy unset`, and give the instances schedules of their own",
    ),
    _Feature(
        since="r0034",
        name="an instance that is left out of snapshot policies",
        users=Sql("""
            SELECT namespace, name, uuid FROM instances
            WHERE state <> 'deleted' AND JSON_EXTRACT(request, '$.snapshot_policy') IS NOT NULL
            ORDER BY namespace, name LIMIT :limit
        """),
        remedy="update the instance with --snapshot-policy on",
    ),
    _Feature(
        since="r0034",
        name="a recreated instance",  # an earlier release cannot read its request
        users=Sql("""
            SELECT namespace, name, uuid FROM instances WHERE state <> 'deleted' AND identity_uuid IS NOT NULL
            ORDER BY namespace, name LIMIT :limit
        """),
        remedy="take a snapshot and delete the instance; create it from the snapshot after the rollback",
    ),
    _Feature(
        since="r0034",
        name="stored revivals",  # an earlier release cannot list the operations of such an instance
        users=Sql("""
            SELECT DISTINCT i.namespace, i.name, i.uuid FROM operations o JOIN instances i ON i.uuid = o.instance_uuid
            WHERE o.kind = 'revive' AND o.finished_at IS NOT NULL ORDER BY i.namespace, i.name LIMIT :limit
        """),
        remedy=PREPARE,
        forget=Sql("DELETE FROM operations WHERE kind = 'revive' AND finished_at IS NOT NULL"),
    ),
    _Feature(
        since="r0034",
        name="an unfinished revival",
        users=Sql("""
            SELECT i.namespace, i.name, i.uuid FROM operations o JOIN instances i ON i.uuid = o.instance_uuid
            WHERE o.state IN ('pending', 'running') AND o.kind = 'revive' ORDER BY i.namespace, i.name LIMIT :limit
        """),
        remedy="wait for its operation, or cancel it",
    ),
    _Feature(
        since="r0033",
        name="a task that takes guests off a broken host",  # an earlier release would take the live node for fenced
        users=Sql(f"""
            SELECT '' AS namespace, t.node AS name, t.id AS uuid FROM tasks t
            WHERE t.state = 'running' AND {IS_OF_BROKEN_HOST} LIMIT :limit
        """),
        remedy="let it finish, or run `fleet task cancel`",
    ),
    _Feature(
        since="r0031",
        name="a node that may have guests which the restored ledger has elsewhere",  # they could then run twice
        users=Sql("""
            SELECT '' AS namespace, name, '' AS uuid FROM nodes
            WHERE state <> 'deleted' AND (survey = 'due' OR rival_domains IS NOT NULL) ORDER BY name LIMIT :limit
        """),
        remedy="bring the node back and run `fleet ctl rebuild-ledger`, or switch it off and evacuate it",
    ),
    _Feature(
        since="r0028",
        name="a network with two subnets, or with exclusions",  # an earlier release could read no network at all
        users=Sql("""
            SELECT '' AS namespace, name, '' AS uuid FROM networks WHERE COALESCE(
                JSON_EXTRACT(definition, '$.second_subnet'), JSON_EXTRACT(definition, '$.exclude')) IS NOT NULL
            ORDER BY name LIMIT :limit
        """),
        remedy="run `fleet network update` with --clear exclude, and with --clear ipv4 or --clear ipv6",
    ),
    _Feature(
        since="r0028",
        name="a named address with the gateway or the DNS servers of its network",
        users=Sql("""
            SELECT namespace, name, uuid FROM instances WHERE state <> 'deleted'
                AND INSTR(JSON_EXTRACT(request, '$.interfaces'), '"inherits"') > 0
            ORDER BY namespace, name LIMIT :limit
        """),
        remedy="name both, with gateway= and dns= in `fleet instance update --network`",
    ),
    _Feature(
        since="r0028",
        name="a node whose RBD pool has a separate data pool",  # an earlier release would measure the wrong pool
        users=_nodes_with_pool_flag("has_data_pool"),
        remedy="empty the pool with `fleet instance disk move`, and remove its setting rbd_default_data_pool",
    ),
    _Feature(
        since="r0028",
        name="a node whose RBD pool has mirrored disks",  # an earlier release would take the mirror for a writer
        users=_nodes_with_pool_flag("has_mirrored_disks"),
        remedy="move the disks that `rbd mirror pool status --verbose` lists to another pool, or end their mirroring; "
        "both remove their copies in the other cluster",
    ),
    _Feature(
        since="r0028",
        # An earlier worker replaces the filter in all definitions but the saved one (`libvirt/xml/revision.py`).
        name="a sleeping guest with a newer filter",
        users=Sql("""
            SELECT namespace, name, uuid FROM instances WHERE state = 'stopped' AND sleeping = 1
                AND INSTR(JSON_EXTRACT(guest, '$.features'), '"portable_seed"') > 0
                AND INSTR(JSON_EXTRACT(request, '$.interfaces'), '"filtered"') > 0
            ORDER BY namespace, name LIMIT :limit
        """),
        remedy="start the instance, or stop it until the rollback has ended",
    ),
    _Feature(
        since="r0028",
        # Only the report of an earlier worker takes these features back. Until then, no node fits the guest.
        name="a guest with a newer seed on a node that is down",
        users=Sql("""
            SELECT i.namespace, i.name, i.uuid FROM instances i JOIN nodes n ON n.id = i.node_id
            WHERE i.state <> 'deleted' AND (i.state = 'lost' OR n.state = 'missing')
                AND (INSTR(JSON_EXTRACT(i.guest, '$.features'), '"portable_seed"') > 0
                    OR INSTR(JSON_EXTRACT(i.guest, '$.features'), '"new_machine_id"') > 0)
            ORDER BY i.namespace, i.name LIMIT :limit
        """),
        remedy="bring the node back, or evacuate it",
    ),
    _Feature(
        since="r0027",
        name="automatic addresses, filters or changed networks",
        users=Sql("""
            SELECT namespace, name, uuid FROM instances WHERE state <> 'deleted'
                AND JSON_EXTRACT(request, '$.interfaces') IS NOT NULL ORDER BY namespace, name LIMIT :limit
        """),
        remedy="take a snapshot and delete the instance; create it from the snapshot after the rollback",
    ),
    _Feature(
        since="r0027",
        name="a quota",
        users=Sql("SELECT namespace, '' AS name, '' AS uuid FROM namespace_quotas ORDER BY namespace LIMIT :limit"),
        remedy="run `fleet quota unset`; a hard claim can limit the namespace instead",
    ),
    _Feature(
        since="r0027",
        name="a rescue",
        users=Sql("""
            SELECT namespace, name, uuid FROM instances WHERE state <> 'deleted' AND rescue IS NOT NULL
            ORDER BY namespace, name LIMIT :limit
        """),
        remedy="stop the instance",
    ),
    _Feature(
        since="r0027",
        name="stored rescues",  # an earlier release cannot list the operations of such an instance
        users=Sql("""
            SELECT DISTINCT i.namespace, i.name, i.uuid FROM operations o JOIN instances i ON i.uuid = o.instance_uuid
            WHERE o.kind IN ('rescue', 'end_rescue') ORDER BY i.namespace, i.name LIMIT :limit
        """),
        remedy=PREPARE,
        forget=Sql("DELETE FROM operations WHERE kind IN ('rescue', 'end_rescue') AND finished_at IS NOT NULL"),
    ),
    _Feature(
        since="r0027",
        name="a cluster network, or a node with closed networks",  # an earlier release would let every tenant join
        users=Sql("""
            SELECT '' AS namespace, name, '' AS uuid FROM networks UNION ALL SELECT '', name, '' FROM nodes
            WHERE state <> 'deleted' AND LENGTH(JSON_EXTRACT(worker, '$.closed_networks')) > 2 LIMIT :limit
        """),
        remedy="run `fleet network delete`, and roll the node out without `sf_vlans`",
    ),
    _Feature(
        since="r0027",
        name="a node with more than 16 networks",
        users=Sql("""
            SELECT '' AS namespace, name, '' AS uuid FROM nodes
            WHERE state <> 'deleted' AND JSON_EXTRACT(worker, '$.networks[16]') IS NOT NULL ORDER BY name LIMIT :limit
        """),
        remedy="roll the node out with fewer networks",
    ),
    _Feature(
        since="r0026",
        name="an evacuation with waiting replicas",  # an earlier release would give them up at the deadline
        users=Sql(f"""
            SELECT '' AS namespace, node AS name, id AS uuid FROM tasks
            WHERE state = 'running'
                AND JSON_EXTRACT(params, '{EvacuationTaskParams.path("waiting_replicas")}[0]') IS NOT NULL
            LIMIT :limit
        """),
        remedy="bring the node back, or run `fleet task cancel`",
    ),
    _Feature(
        since="r0024",
        name="the return of guests after a maintenance",  # an earlier release would skip the moves
        users=Sql(f"""
            SELECT '' AS namespace, '' AS name, id AS uuid FROM tasks
            WHERE state = 'running'
                AND JSON_EXTRACT(details, '{RebalanceDetails.path("put_back")}') IS NOT NULL
            LIMIT :limit
        """),
        remedy="let it finish, or run `fleet task cancel`",
    ),
    _Feature(
        since="r0026",
        name="an evacuation after the fence level `ceph`",  # an earlier release would take the node for off
        users=Sql(f"""
            SELECT '' AS namespace, node AS name, id AS uuid FROM tasks
            WHERE state = 'running'
                AND JSON_EXTRACT(details, '{EvacuationDetails.path("blocked_only")}') IS NOT NULL
            ORDER BY node LIMIT :limit
        """),
        remedy="let it finish, or run `fleet task cancel`",
    ),
    _Feature(
        since="r0026",
        name="stored fencings with the level `ceph`",  # an earlier release cannot list the fencings of such a node
        users=Sql("""
            SELECT DISTINCT '' AS namespace, node AS name, '' AS uuid FROM fencings WHERE action = 'block'
            ORDER BY node LIMIT :limit
        """),
        remedy=PREPARE,
        forget=Sql("DELETE FROM fencings WHERE action = 'block' AND finished_at IS NOT NULL"),
    ),
    _Feature(
        since="r0026",
        # An earlier release never clears the mark. After the next upgrade, an operator's cordon would pass for fleet's.
        name="the record that a cordon was automatic",
        users=Sql("SELECT '' AS namespace, name, '' AS uuid FROM nodes WHERE auto_cordoned ORDER BY name LIMIT :limit"),
        remedy=PREPARE,
        forget=Sql("UPDATE nodes SET auto_cordoned = 0 WHERE auto_cordoned"),
    ),
    _Feature(
        since="r0025",
        name="a node with an RBD pool",  # an earlier release would evacuate it without a block
        users=Sql("""
            SELECT '' AS namespace, n.name, '' AS uuid FROM nodes n WHERE n.state <> 'deleted' AND (
                n.name IN (SELECT name FROM node_blocks WHERE LENGTH(pools) > 2)
                OR n.id IN (SELECT i.node_id FROM pool_identities i
                    JOIN node_resources r ON r.node_id = i.node_id AND r.name = i.name AND r.declared_by <> ''))
            ORDER BY n.name LIMIT :limit
        """),
        remedy="empty the pool with `fleet instance disk move`, and roll the node out without it",
    ),
    _Feature(
        since="r0025",
        name="a node on Ceph's blocklist",
        users=Sql("""
            SELECT '' AS namespace, name, '' AS uuid FROM node_blocks WHERE state <> 'none' ORDER BY name LIMIT :limit
        """),
        remedy="bring the node back, or remove it and run `fleet node unblock`",
    ),
    _Feature(
        since="r0024",
        name="an unfinished move of a disk",
        users=Sql("""
            SELECT namespace, name, uuid FROM instances WHERE state <> 'deleted' AND disk_move IS NOT NULL
            ORDER BY namespace, name LIMIT :limit
        """),
        remedy="wait until its node has ended the move, or cancel its operation",
    ),
    _Feature(
        since="r0024",
        name="stored moves of disks",  # an earlier release cannot list the operations of such an instance
        users=Sql("""
            SELECT DISTINCT i.namespace, i.name, i.uuid FROM operations o JOIN instances i ON i.uuid = o.instance_uuid
            WHERE o.kind = 'move_disk' AND o.finished_at IS NOT NULL ORDER BY i.namespace, i.name LIMIT :limit
        """),
        remedy=PREPARE,
        forget=Sql("DELETE FROM operations WHERE kind = 'move_disk' AND finished_at IS NOT NULL"),
    ),
    _Feature(
        since="r0024",
        name="UEFI variables that have not followed their root disk",  # see `libvirt/boot/moved_variables.py`
        users=Sql(f"""
            SELECT DISTINCT i.namespace, i.name, i.uuid FROM operations o JOIN instances i ON i.uuid = o.instance_uuid
            WHERE o.kind = 'move_disk' AND o.state = 'done'
                AND JSON_EXTRACT(o.params, '{DiskMoveParams.path("disk")}') IN ('root', '"root"')
                AND i.state <> 'deleted' AND INSTR(JSON_EXTRACT(i.guest, '$.features'), '"uefi"') > 0
                AND NOT EXISTS (SELECT 1 FROM operations later WHERE later.instance_uuid = i.uuid
                    AND later.kind IN ('start', 'migrate') AND later.state = 'done'
                    AND later.finished_at > o.finished_at)
            ORDER BY i.namespace, i.name LIMIT :limit
        """),
        remedy="migrate the instance, or stop and start it",
    ),
    _Feature(
        since="r0027",
        name="rate limits",
        users=Sql("""
            SELECT namespace, name, uuid FROM instances WHERE state <> 'deleted' AND COALESCE(
                JSON_EXTRACT(request, '$.disk_iops'), JSON_EXTRACT(request, '$.disk_rate_mb'),
                JSON_EXTRACT(request, '$.network_rate_mb')) IS NOT NULL ORDER BY namespace, name LIMIT :limit
        """),
        remedy="update the instance with --disk-iops 0 --disk-rate 0 --network-rate 0",
    ),
    _Feature(
        since="r0027",
        name="ceilings on rates",
        users=Sql("""
            SELECT name AS namespace, '' AS name, '' AS uuid FROM namespaces
            WHERE deleted_at IS NULL AND ceilings IS NOT NULL ORDER BY 1 LIMIT :limit
        """),
        remedy="run `fleet namespace ceilings` with --disk-iops 0 --disk-rate 0 --network-rate 0",
    ),
    _Feature(
        since="r0024",
        # 0.3.0 would migrate the guest there with its disks on the thread, and a snapshot would crash it (ADR 52).
        # A worker that still runs 0.3.0 reports no `io_thread`, but its machine types show the age of its QEMU.
        name="disks on an I/O thread, beside a node with a QEMU before 9.1",
        users=Sql("""
            SELECT DISTINCT i.namespace, i.name, i.uuid FROM instances i JOIN (
                SELECT DISTINCT JSON_EXTRACT(worker, '$.machines') AS machines FROM nodes
                WHERE state <> 'deleted' AND INSTR(JSON_EXTRACT(worker, '$.machines'), '-9.1"') = 0
            ) older ON INSTR(older.machines, JSON_EXTRACT(i.guest, '$.machine')) > 0
            WHERE i.state <> 'deleted' AND (i.state <> 'stopped' OR i.sleeping = 1)
                AND JSON_EXTRACT(i.guest, '$.io_thread') IS NOT NULL
            ORDER BY i.namespace, i.name LIMIT :limit
        """),
        remedy="migrate the instance to such a node, or stop it until the rollback has ended",
    ),
    _Feature(
        since="r0024",
        name="an unfinished migration with a bandwidth limit",
        users=Sql(f"""
            SELECT i.namespace, i.name, i.uuid FROM operations o JOIN instances i ON i.uuid = o.instance_uuid
            WHERE o.state IN ('pending', 'running')
                AND CAST(JSON_EXTRACT(o.params, '{MigrationParams.path("bandwidth_mb")}') AS INTEGER) > 0
            ORDER BY i.namespace, i.name LIMIT :limit
        """),
        remedy="wait for its operation, or cancel it",
    ),
    _Feature(
        since="r0019",
        name="custom resources",
        users=Sql("""
            SELECT namespace, name, uuid FROM instances i WHERE state <> 'deleted' AND (
                JSON_EXTRACT(request, '$.custom_resources') IS NOT NULL
                OR EXISTS (SELECT 1 FROM charges c JOIN charges own ON own.instance_uuid = c.instance_uuid
                    WHERE c.instance_uuid = i.uuid AND c.role = 'incoming' AND c.holdings IS NOT NULL
                        AND own.role = 'primary' AND COALESCE(own.holdings, '') <> c.holdings))
            ORDER BY namespace, name LIMIT :limit
        """),
        remedy="delete the instance, or resize it with --resource NAME=0",
    ),
    _Feature(
        since="r0019",
        name="a claim's limits on resources",
        users=Sql("""
            SELECT namespace, '' AS name, uuid FROM namespace_claims
            WHERE limit_resources IS NOT NULL AND folded = 0 AND expires_at > {now} ORDER BY namespace LIMIT :limit
        """),
        remedy="update the claim with --resource NAME=",
    ),
    _Feature(
        since="r0020",
        name="dedicated cores or huge pages",
        users=Sql("""
            SELECT namespace, name, uuid FROM instances WHERE state <> 'deleted' AND (
                JSON_EXTRACT(request, '$.dedicated') IS NOT NULL
                OR JSON_EXTRACT(request, '$.huge_pages_mb') IS NOT NULL)
            ORDER BY namespace, name LIMIT :limit
        """),
        remedy="delete the instance, or stop it and resize it with --no-dedicated --huge-pages off",
    ),
    _Feature(
        since="r0021",
        name="data disks",
        users=Sql("""
            SELECT namespace, name, uuid FROM instances
            WHERE state <> 'deleted' AND JSON_EXTRACT(request, '$.data_disks') IS NOT NULL
            ORDER BY namespace, name LIMIT :limit
        """),
        remedy="save their data, and remove them with `fleet instance disk remove`",
    ),
    _Feature(
        since="r0024",
        name="a root disk outside the pool default",
        users=Sql("""
            SELECT namespace, name, uuid FROM instances
            WHERE state <> 'deleted' AND JSON_EXTRACT(request, '$.pool') IS NOT NULL
            ORDER BY namespace, name LIMIT :limit
        """),
        remedy="run `fleet instance disk move UUID root --pool default`",
    ),
    _Feature(
        since="r0021",
        name="snapshots of data disks",
        users=Sql("""
            SELECT namespace, name, uuid FROM disk_snapshots WHERE state = 'ready' AND INSTR(data_disks, 'sha256') > 0
            ORDER BY namespace, name LIMIT :limit
        """),
        remedy="export the snapshot's disks, and delete it",
    ),
    _Feature(
        since="r0022",
        name="an unfinished maintenance",
        users=Sql("""
            SELECT '' AS namespace, m.node AS name, m.task_id AS uuid
            FROM maintenance_nodes m JOIN tasks t ON t.id = m.task_id
            WHERE t.state = 'running' OR m.state IN ('draining', 'ready', 'returning') ORDER BY m.node LIMIT :limit
        """),
        remedy="run `fleet maintenance cancel`, and `done` or `skip` for each ready node",
    ),
    _Feature(
        since="r0022",
        name="DNS search domains",
        users=Sql("""
            SELECT namespace, name, uuid FROM instances WHERE state <> 'deleted'
                AND INSTR(REPLACE(JSON_EXTRACT(request, '$.fixed_addresses'), ' ', ''), '"search":["') > 0
            ORDER BY namespace, name LIMIT :limit
        """),
        remedy="take a snapshot, delete the instance, and create it from the snapshot without search=",
    ),
    _Feature(
        since="r0023",
        name="a delete that waits for a copy",
        users=Sql(f"""
            SELECT i.namespace, i.name, i.uuid FROM operations o JOIN instances i ON i.uuid = o.instance_uuid
            WHERE o.state IN ('pending', 'running') AND o.kind = 'delete'
                AND INSTR(o.params, '{DestructiveParams.key("awaited_copies")}') > 0
                AND i.state NOT IN ('deleting', 'deleted')
            ORDER BY i.namespace, i.name LIMIT :limit
        """),
        remedy="wait until its snapshot or fork has ended",
    ),
    _Feature(
        since="r0023",
        name="disks that the evacuation of a removed node has set aside",  # see `operations/moves/displaced_disks.py`
        users=Sql(f"""
            SELECT i.namespace, i.name, i.uuid FROM operations o JOIN instances i ON i.uuid = o.instance_uuid
            WHERE o.state IN ('pending', 'running') AND o.kind = 'clean'
                AND JSON_EXTRACT(o.params, '{CleanParams.path("mounts")}') IS NOT NULL
            ORDER BY i.namespace, i.name LIMIT :limit
        """),
        remedy="wait until a node of their storage has put them back",
    ),
    _Feature(
        since="r0023",
        name="an unfinished restore of single disks",
        users=Sql(f"""
            SELECT i.namespace, i.name, i.uuid FROM operations o JOIN instances i ON i.uuid = o.instance_uuid
            WHERE o.state IN ('pending', 'running')
                AND JSON_EXTRACT(o.params, '{RestoreParams.path("only_disks")}') IS NOT NULL
            ORDER BY i.namespace, i.name LIMIT :limit
        """),
        remedy="wait for its operation, or cancel it",
    ),
    _Feature(
        since="r0023",
        name="a shutdown timeout",
        users=Sql(f"""
            SELECT namespace, name, uuid FROM instances WHERE state <> 'deleted' AND (
                JSON_EXTRACT(request, '$.shutdown_seconds') IS NOT NULL
                OR uuid IN (SELECT instance_uuid FROM operations WHERE state IN ('pending', 'running')
                    AND CAST(JSON_EXTRACT(params, '{PowerParams.path("shutdown_seconds")}') AS INTEGER)
                        > {SHUTDOWN_SECONDS_DEFAULT}))
            ORDER BY namespace, name LIMIT :limit
        """),
        remedy=f"update the instance with --shutdown-timeout {SHUTDOWN_SECONDS_DEFAULT}, and let its stop end",
    ),
    _Feature(
        since="r0023",
        name="a maintenance with a shutdown timeout",
        users=Sql(f"""
            SELECT '' AS namespace, '' AS name, id AS uuid FROM tasks
            WHERE state = 'running'
                AND JSON_EXTRACT(details, '{Options.path("shutdown_seconds")}') IS NOT NULL
            LIMIT :limit
        """),
        remedy="let it finish, or run `fleet maintenance cancel`",
    ),
    _Feature(
        since="r0024",
        name="a maintenance with --settle, --pause-after-wave or --ignore-reserve",
        users=Sql(f"""
            SELECT '' AS namespace, '' AS name, id AS uuid FROM tasks
            WHERE state = 'running'
                AND COALESCE(JSON_EXTRACT(details, '{Options.path("settle_seconds")}'),
                    JSON_EXTRACT(details, '{Options.path("pause_after_wave")}'),
                    JSON_EXTRACT(details, '{Options.path("ignore_reserve")}')) IS NOT NULL
            LIMIT :limit
        """),
        remedy="let it finish, or run `fleet maintenance cancel`",
    ),
)


def blockers(db: Database, ledger_format: str) -> list[Blocker]:
    found = [
        Blocker(feature=feature.name, remedy=feature.remedy.format(ledger_format=ledger_format), **row)
        for feature in _newer_than(db, ledger_format)
        for row in feature.users.all(db, limit=SHOWN_MAX)
    ]
    if ledger_format < WRITER_SINCE and db.is_galera():
        remedy = "that release cannot enforce one writer; load a backup into a server without Galera first"
        found.append(Blocker(feature="a Galera cluster", namespace="", name="", uuid="", remedy=remedy))
    return found


def host_blockers(settings: ApiKeys | ControlKeys, ledger_format: str) -> list[Blocker]:
    """Return the keys of this host's configuration that the earlier release would ignore."""
    return [
        Blocker(key.feature, "", key.name, "", f"take {key.variable} out of the inventory, and run site.yml")
        for key in HOST_KEYS
        if ledger_format < key.since and getattr(settings, key.name.lower())
    ]


def forget_history(db: Database, ledger_format: str) -> int:
    """Delete the records of finished work that the earlier release cannot handle, and return their number.

    They stay while anything else is in the way: work that is still open may depend on them, and so do some checks.
    """
    deletes = {feature.name: feature.forget for feature in _newer_than(db, ledger_format) if feature.forget}
    if any(blocker.feature not in deletes for blocker in blockers(db, ledger_format)):
        return 0
    return db.unit(lambda conn: sum(delete.run(conn).rowcount for delete in deletes.values()))


def _newer_than(db: Database, ledger_format: str) -> list[_Feature]:
    current = migrate.current(db) or ""
    return [feature for feature in FEATURES if ledger_format < feature.since <= current]

"""Stored instances. They are inserted and changed only as part of a plan."""

import json
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Unpack

from sqlalchemy import Connection

from fleet.ledger.capacity.charges import holdings_of
from fleet.ledger.db.database import Database
from fleet.ledger.db.row_by_row import chunks
from fleet.ledger.db.statements import Batch, Insert, Record, Source, Sql, WideSelect, from_row, to_json
from fleet.ledger.networks import addresses
from fleet.ledger.records import cdroms
from fleet.ledger.records.instance_queries import instance_search, watches
from fleet.ledger.records.instance_queries.instance_search import InstanceFilters, Position
from fleet.ledger.records.snapshots import descents, snapshot_schedules
from fleet.ledger.records.snapshots.descents import StoredDescent
from fleet.model.access.actor import ACTOR_CHARACTERS_MAX, Actor
from fleet.model.access.reach import Reach
from fleet.model.capacity.resources import Amounts
from fleet.model.data_disks import as_stored
from fleet.model.disks import DEFAULT_POOL, Disk, disks_from_json, with_root
from fleet.model.domains import present_virtual_hardware
from fleet.model.domains.newer_record import DESTRUCTIVE_KINDS, PRESENT_STEP, VOIDING_STEP
from fleet.model.guest import Guest, user_data_digest
from fleet.model.hardware.hardware import Assignment
from fleet.model.instances.protection import Protector, protector_of
from fleet.model.instances.sizes import GuestSizes, Size
from fleet.model.instances.stored_request import StoredRequest
from fleet.model.lifecycle import LEGAL_INSTANCE, PAUSED, SLEEPING, InstanceState, Origin, RestartPolicy
from fleet.model.nodes.node import NodeState
from fleet.model.power.rescue import Rescue
from fleet.model.request import InstanceRequest
from fleet.model.scheduling.neighbour_rules import NeighbourRules
from fleet.model.shutdown import SHUTDOWN_SECONDS_DEFAULT
from fleet.model.snapshots.descent import Descent
from fleet.model.storage import disk_identity
from fleet.model.storage.disk_identity import DiskIds
from fleet.model.storage.disk_move import DiskMove
from fleet.model.virtual_hardware import VirtualHardware

ERROR_CHARACTERS_MAX = 2000
PAGE_BYTES_MAX = 4 * 2**20  # of stored JSON; the instance that passes this limit ends the page
ROWS_PER_READ = 25  # a stored request can have 1 MiB

ROOT_POOL = f"""COALESCE(REPLACE(JSON_EXTRACT(i.request, '$.pool'), '"', ''), '{DEFAULT_POOL}')"""  # MariaDB quotes it
_COLUMNS = """
    i.lost_from, i.uuid, i.namespace, i.name, i.cpus, i.memory_mb, i.disk_gb, i.image, i.node_id, n.name AS node,
    i.state, i.sleeping, i.wait_deadline_at, i.wait_reason, i.pause_reason, i.panicked, n.state AS node_state,
    i.placement_attempts, i.decision_id, i.error, i.created_at, i.updated_at, i.image_id, i.origin,
    i.revision, i.protected, i.protected_by, i.created_by, i.user_data_sha256 AS lost_user_data_sha256
"""
_DOCUMENTS = ("i.request", "i.guest", "i.next_size", "i.unconfirmed_disks", "i.disk_ids", "i.disk_move", "i.rescue")
_FROM = "FROM instances i LEFT JOIN nodes n ON n.id = i.node_id"
GET = WideSelect(_COLUMNS, f"{_FROM} WHERE i.uuid = :uuid", _DOCUMENTS)
LIST = WideSelect(
    _COLUMNS,
    f"""FROM instances i FORCE INDEX (PRIMARY) LEFT JOIN nodes n ON n.id = i.node_id
        WHERE 1 = 1 {instance_search.MATCHES} {instance_search.NEWEST_FIRST}""",
    _DOCUMENTS,
)
HAS_ANY = Sql("SELECT EXISTS (SELECT 1 FROM instances)")
NAMES = Sql("SELECT name FROM instances WHERE uuid IN :uuids ORDER BY created_at DESC, uuid DESC")
NAMES_BY_UUID = Sql("SELECT uuid, name FROM instances WHERE uuid IN :uuids")
GPUS = Sql("SELECT uuid, node_id, bound_to FROM node_gpus WHERE bound_to IN :instances ORDER BY position, uuid")
GUESTS = Sql(f"""
    SELECT i.uuid, i.namespace, i.node_id, i.state, i.guest AS facts, i.next_size, i.memory_mb, i.updated_at,
        i.sleeping, i.revision, i.origin = 'adopted' AS adopted, i.name, i.pause_reason, i.panicked,
        i.user_data_sha256 AS lost_user_data_sha256, i.disk_gb, i.unconfirmed_disks,
        {ROOT_POOL} AS pool, JSON_EXTRACT(i.request, '$.data_disks') AS data_disks,
        i.disk_move IS NOT NULL AS has_disk_move, i.rescue,
        (SELECT c.holdings FROM charges c WHERE c.instance_uuid = i.uuid AND c.role = 'primary') AS holdings
    FROM instances i JOIN nodes n ON n.id = i.node_id
    WHERE n.name = :node AND i.state IN ('running', 'stopped') AND JSON_EXTRACT(i.request, '$.external') IS NULL
""")
INSERT = Insert("""
    INSERT INTO instances (uuid, namespace, name, cpus, memory_mb, disk_gb, image, request, state, node_id,
                           decision_id, image_id, origin, protected, protected_by, user_data_sha256, guest,
                           shakenfist_request, descent, disk_ids, identity_uuid, revision, created_by,
                           created_at, updated_at)
    VALUES (:uuid, :namespace, :name, :cpus, :memory_mb, :disk_gb, :image, :request, :state, :node_id,
            :decision_id, :image_id, :origin, :protected, :protected_by, :lost_user_data_sha256, :guest,
            :shakenfist_request, :descent, :disk_ids, :identity_uuid, :revision, :created_by, {now}, {now})
""")
INSERT_TAG = Insert("INSERT INTO instance_tags (instance_uuid, tag, value) VALUES (:uuid, :tag, :value)")
RESTORE_USER_DATA = Sql("""
    UPDATE instances SET request = JSON_SET(request, '$.user_data', :user_data), user_data_sha256 = NULL
    WHERE uuid = :uuid AND node_id = :node_id AND user_data_sha256 = :sha256
""")
# `model/domains/newer_record.py` has the table of these steps.
# Several changes within one tick of the clock also leave a revision a little ahead of it.
_PRESENT_REVISION = f"""CASE WHEN revision > {{now}} + {VOIDING_STEP} THEN revision + {PRESENT_STEP}
    ELSE {{greatest}}(revision + 1, {{now}}) END"""
_VOIDING_REVISION = f"{{least}}(revision + {VOIDING_STEP}, {_PRESENT_REVISION})"
_DESTRUCTIVE = ", ".join(f"'{kind}'" for kind in sorted(DESTRUCTIVE_KINDS))
NEXT_REVISION = f"""CASE WHEN unconfirmed = 1
    OR EXISTS (SELECT 1 FROM operations o WHERE o.instance_uuid = instances.uuid
        AND o.finished_at IS NULL AND o.kind IN ({_DESTRUCTIVE}) AND o.kind <> 'clean')
    THEN revision + 1 ELSE {_PRESENT_REVISION} END"""
# The new revision makes the worker write the request into the domain, from which a rebuild of the ledger takes it.
SET_OPTIONS = Sql(f"""
    UPDATE instances SET revision = {NEXT_REVISION}, updated_at = {{now}},
        request = {{merge_patch}}(JSON_REMOVE(request, '$.custom_resources'), :options)
    WHERE uuid = :uuid
""")
# MariaDB extracts a JSON null as a text. Within an array, it looks like a missing key in both databases.
_PIN_MOVES = "node_id <> :node_id AND JSON_ARRAY(JSON_EXTRACT(request, '$.placement.node')) <> JSON_ARRAY(NULL)"
_WITH_PIN = f"""CASE WHEN {_PIN_MOVES} AND :keeps_pin = 0
    THEN JSON_REPLACE(request, '$.placement.node', (SELECT n.name FROM nodes n WHERE n.id = :node_id))
    ELSE request END"""
# `node_id` comes after its readers, because a later assignment sees the new value in MariaDB.
CHANGE = Sql(f"""
    UPDATE instances SET [state = :to_state, sleeping = :sleeping, pause_reason = :pause_reason,
        panicked = :panicked,]
        [request = {{merge_patch}}(request, :request_patch), revision = {NEXT_REVISION},]
        [disk_ids = :disk_ids, revision = {NEXT_REVISION},]
        [revision = CASE WHEN node_id <> :node_id THEN {_PRESENT_REVISION} ELSE revision END, request = {_WITH_PIN},
        node_id = :node_id,]
        [revision = CASE WHEN :revises = 1 THEN {_PRESENT_REVISION} ELSE revision END,]
        [revision = CASE WHEN :voids_work = 1 THEN {_VOIDING_REVISION} ELSE revision END,]
        [unconfirmed_disks = :unconfirmed_disks,] [disk_move = CASE WHEN :disk_move <> '' THEN :disk_move END,]
        [guest = :guest, addresses_listed = CASE addresses_listed WHEN 'yes' THEN 'no' ELSE addresses_listed END,]
        [rescue = CASE WHEN :rescue <> '' THEN :rescue END,]
        [lost_from = :lost_from,] [descent = :descent, descent_at = :descent_at,]
        [decision_id = :decision_id, placement_attempts = placement_attempts + 1,]
        [cpus = :cpus, memory_mb = :memory_mb, disk_gb = :disk_gb,] [next_size = :next_size,]
        error = CASE WHEN :to_state IS NULL THEN COALESCE(:error, error) ELSE :error END, updated_at = {{now}}
    WHERE uuid = :uuid AND state IN :states
        [AND node_id = :on_node] [AND updated_at = :as_of_us] [AND revision = :revision]
""")


@dataclass(frozen=True, slots=True, kw_only=True)
class InstanceView:
    uuid: str
    namespace: str
    name: str
    cpus: int
    memory_mb: int
    disk_gb: int
    image: str
    request: StoredRequest  # the body of the create, with its updates
    created_by: Actor
    state: InstanceState
    node_id: int | None
    node: str | None
    placement_attempts: int
    decision_id: str | None
    error: str | None
    created_at_us: int
    updated_at_us: int
    lost_from: str | None = None  # its state before the latest evacuation of its node
    image_id: str | None = None
    guest: Mapping[str, Any] = field(default_factory=dict)  # from its node: `machine`, `addresses` and more
    next_size: Mapping[str, Any] = field(default_factory=dict)  # `sizes`, unless they both equal `size`
    gpu_uuids: tuple[str, ...] = ()  # empty if its node only counts GPUs
    origin: Origin = Origin.CREATED
    wait_deadline_at_us: int | None = None
    wait_reason: str | None = None  # names no node
    sleeping: bool = False  # it is stopped, and its memory is saved
    pause_reason: str | None = None  # a `PauseReason`: its state is running, but its guest is paused
    panicked: bool = False  # it runs, but its kernel has panicked and has not rebooted since
    node_state: str | None = field(default=None, compare=False)
    revision: int = 0  # grows with each change of its name, request, protection or node, and with a restore
    protected: bool = False
    protected_by: Protector | None = None
    lost_user_data_sha256: str | None = None  # only of a rebuilt instance
    unconfirmed_disks: tuple[str, ...] = ()  # listed and charged, but the file may be missing or smaller
    disk_ids: DiskIds = field(default_factory=dict)
    disk_move: DiskMove | None = None
    rescue: Rescue | None = None

    @property
    def user_data_sha256(self) -> str | None:
        user_data = self.request.get("user_data")
        return user_data_digest(user_data) if user_data else self.lost_user_data_sha256

    @property
    def shown_state(self) -> str:
        if self.pause_reason:
            return PAUSED
        return SLEEPING if self.sleeping else self.state

    @property
    def node_missing(self) -> bool:
        """Whether its node has stopped reporting, so that its state is only the last known one."""
        return self.node_state == NodeState.MISSING and self.state is not InstanceState.DELETED

    @property
    def lacks_panic_device(self) -> bool:
        """Whether its node has reported a domain without one. A domain that is still to be made gets one."""
        return bool(self.guest.get("machine")) and not self.guest.get("panic_device")

    @property
    def restart(self) -> RestartPolicy:
        return RestartPolicy(self.request.get("restart", RestartPolicy.NO))

    @property
    def shutdown_seconds(self) -> int:
        return self.request.get("shutdown_seconds", SHUTDOWN_SECONDS_DEFAULT)

    @property
    def size(self) -> Size:
        """The size that it is charged for."""
        return Size(self.cpus, self.memory_mb, self.disk_gb)

    @property
    def sizes(self) -> GuestSizes:
        return GuestSizes.from_json(self.next_size) if self.next_size else GuestSizes(self.size, self.size)

    @property
    def pending_resize(self) -> GuestSizes | None:
        return self.sizes if self.sizes.is_pending else None

    @property
    def tags(self) -> Mapping[str, str]:
        return self.request.get("tags") or {}

    @property
    def custom_resources(self) -> Mapping[str, int]:
        return self.request.get("custom_resources") or {}

    @property
    def pool(self) -> str:
        """The pool of its root disk."""
        return str(self.request.get("pool", DEFAULT_POOL))

    @property
    def data_disks(self) -> tuple[Disk, ...]:
        return disks_from_json(self.request.get("data_disks"))

    @property
    def disks(self) -> tuple[Disk, ...]:
        """All its disks, in the sizes that it is charged for."""
        return with_root(self.disk_gb, self.data_disks, self.pool)

    @property
    def virtual_hardware(self) -> VirtualHardware:
        """What its guest has, or gets at its next start."""
        return VirtualHardware.of(self.request)

    @property
    def cdroms(self) -> Sequence[str]:
        """The names of its CD-ROMs, by drive."""
        return self.request.get("cdroms", ())

    @property
    def hardware_options(self) -> dict[str, Any]:
        return {
            "dedicated": self.request.get("dedicated", False),
            "huge_pages_mb": self.request.get("huge_pages_mb", 0),
        }

    @property
    def has_cores_or_pages(self) -> bool:
        return any(self.hardware_options.values())

    @property
    def pending_hardware(self) -> Mapping[str, Any]:
        """The values of its virtual hardware that its domain gets at its next boot, and `reset_variables`."""
        reset = {"reset_variables": True} if "variables_reset" in self.request else {}
        if "virtual_hardware" not in self.request and present_virtual_hardware.FACT not in self.guest:
            return reset
        return present_virtual_hardware.pending_changes(self.guest, self.virtual_hardware) | reset

    @property
    def is_off(self) -> bool:
        """Whether it is stopped without saved memory, so that its next start is a boot."""
        return self.state is InstanceState.STOPPED and not self.sleeping

    @property
    def is_in_rescue(self) -> bool:
        return self.rescue is not None and not self.rescue.is_over

    @property
    def pin(self) -> str | None:
        """The node that it belongs on. A pin follows the instance to each new node, except in a maintenance."""
        return (self.request.get("placement") or {}).get("node")

    @property
    def is_on_pin(self) -> bool:
        return self.pin is not None and self.pin == self.node

    @property
    def broken_pin(self) -> str | None:
        """Its pin, if it is elsewhere after a forced update or a maintenance. fleet then moves it only to that node."""
        return None if self.node in {None, self.pin} else self.pin

    def ids_with_new(self, disk_names: Iterable[str]) -> DiskIds:
        """Return its `disk_ids` after these disks were made anew."""
        return disk_identity.renewed(self.disk_ids, disk_names, self.uuid, self.updated_at_us)

    def after_rescue(self) -> "InstanceView":
        """Return the instance as a task that ends its rescue will find it."""
        if self.is_in_rescue and self.state is InstanceState.RUNNING:
            return replace(self, state=InstanceState.STOPPED, pause_reason=None, rescue=None)
        return self if self.rescue is None else replace(self, rescue=None)

    def without_pin(self) -> "InstanceView":
        """Return the instance as a move that may override its pin sees it."""
        placement = {name: value for name, value in (self.request.get("placement") or {}).items() if name != "node"}
        return replace(self, request={**self.request, "placement": placement})

    @property
    def external(self) -> bool:
        """Whether the caller runs the machine. Such an instance holds capacity, but never has an operation."""
        return bool(self.request.get("external"))


@dataclass(frozen=True, slots=True)
class NewInstance:
    uuid: str
    namespace: str
    request: InstanceRequest
    by: Actor
    image_id: str | None = None  # None: the image is not registered
    state: InstanceState = InstanceState.CREATING  # an external instance starts as running
    origin: Origin = Origin.CREATED
    protected: bool = False
    protected_by: Protector | None = None
    lost_user_data_sha256: str | None = None
    guest: Mapping[str, Any] | None = None  # what is known of a domain that exists already
    shakenfist_request: Mapping[str, Any] | None = None  # see `shakenfist_requests.py`
    descent: Descent = ()  # of its disk; empty: unknown
    disk_ids: DiskIds | None = None
    revision: int = 0
    cdrom_ids: Mapping[int, str] = field(default_factory=dict)  # of the images in its drives, by drive
    needs_free_name: bool = False  # see `instance_queries/instance_names.py`

    @property
    def cdrom_holds(self) -> list[cdroms.Hold]:
        return [
            cdroms.Hold(instance_uuid=self.uuid, drive=drive, image_id=image_id)
            for drive, image_id in self.cdrom_ids.items()
        ]


@dataclass(frozen=True, kw_only=True)
class InstanceChange:
    """A change that applies only if the instance is in one of `states`, on `on_node` and unchanged since `as_of_us`.

    A field that is None is neither checked nor changed. `updated_at` always changes.
    """

    uuid: str
    states: Collection[InstanceState] = frozenset(InstanceState)
    on_node: int | None = None
    as_of_us: int | None = None
    revision: int | None = None  # it must not have been updated since this one
    to_state: InstanceState | None = None
    lost_from: str | None = None
    sleeping: bool = False  # this and the next two are written with `to_state`
    pause_reason: str | None = None
    panicked: bool = False
    error: str | None = None  # a new state without an error clears the old one
    node_id: int | None = None  # if it leaves another node, its pin comes along
    keeps_pin: bool = False  # unless this is set
    decision_id: str | None = None  # also counts a placement attempt
    size: Amounts | None = None
    next_size: Mapping[str, Any] | None = None
    guest: Mapping[str, Any] | None = None
    descent: StoredDescent | None = None
    data_disks: Sequence[Disk] | None = None  # the plan's charge must agree; not in the same change as `node_id`
    pool: str | None = None  # of the root disk; likewise. Each of the two raises the revision
    rate_limits: Mapping[str, int] | None = None  # by field of the request; likewise
    cdroms: Sequence[str] | None = None  # likewise. It also gives the guest drives; the plan's `cdroms` must agree
    request_patch: Mapping[str, Any] | None = None  # likewise; a JSON merge patch of its request
    unconfirmed_disks: Collection[str] | None = None
    disk_ids: DiskIds | None = None  # the new revision brings them into the domain
    disk_move: Mapping[str, Any] | None = None  # the fields of a `DiskMove`; empty: the move is over
    rescue: Mapping[str, Any] | None = None  # the fields of a `Rescue`; empty: its disk is gone
    revises: bool | None = None  # raise the revision, so that the domain refuses a replay of this work
    voids_work: bool | None = None  # likewise, for work that ends without success
    optional: bool = False  # write the rest of the plan even if this change does not apply


def get(db: Source, uuid: str) -> InstanceView | None:
    """Return an instance, even if it is deleted."""
    return next(iter(_views(db, GET.all(db, uuid=uuid))), None)


def listing(
    db: Database, reach: Reach | None, limit: int, cursor: Position | None = None, **filters: Unpack[InstanceFilters]
) -> list[InstanceView]:
    """Return instances, newest first."""
    selection = instance_search.selection_of(reach, cursor, filters)
    if selection["uuids"] is None:
        selection["uuids"] = [position.uuid for position in instance_search.positions(db, selection, limit)]
    return _views(db, LIST.all(db, **selection, limit=limit)) if selection["uuids"] else []


def page(
    db: Database, reach: Reach | None, limit: int, cursor: Position | None = None, **filters: Unpack[InstanceFilters]
) -> tuple[list[InstanceView], Position | None]:
    """Return a `listing` that is also bounded by `PAGE_BYTES_MAX`, and the cursor of the next page if there is one."""
    selection = instance_search.selection_of(reach, cursor, filters)
    positions = instance_search.positions(db, selection, limit + 1)
    parts = chunks([position.uuid for position in positions[:limit]], ROWS_PER_READ)
    rows = []
    size = 0
    # The filters apply again, because an instance can change between the reads.
    for row in (row for uuids in parts for row in LIST.all(db, **{**selection, "uuids": uuids}, limit=limit)):
        rows.append(row)
        size += len(row["request"]) + len(row["guest"] or "")
        if size >= PAGE_BYTES_MAX and row["uuid"] != positions[-1].uuid:
            return _views(db, rows), Position(row["created_at"], row["uuid"])
    return _views(db, rows), positions[limit - 1] if len(positions) > limit else None


def has_any(db: Database) -> bool:
    """Deleted instances count."""
    return bool(HAS_ANY.scalar(db))


def names(db: Database, reach: Reach | None, limit: int) -> list[str]:
    newest = instance_search.positions(db, instance_search.selection_of(reach, None, {}), limit)
    return NAMES.scalars(db, uuids=[position.uuid for position in newest])


def names_by_uuid(db: Database, uuids: Collection[str]) -> dict[str, str]:
    """Deleted instances are included, until retention removes them."""
    return {row["uuid"]: row["name"] for row in NAMES_BY_UUID.all(db, uuids=uuids)} if uuids else {}


def guests(db: Database, node: str) -> list[Guest]:
    """Return the running and stopped instances of a node, except external ones."""
    return [
        from_row(
            Guest,
            row,
            hardware=Assignment.of(holdings_of(row["holdings"])),
            data_disks=disks_from_json(_items(row["data_disks"])),
            unconfirmed_disks=_items(row["unconfirmed_disks"]),
            rescue=rescue_of(row["rescue"]),
        )
        for row in GUESTS.all(db, node=node)
    ]


def insert(target: Connection | Batch, new: NewInstance, node_id: int | None, decision_id: str | None) -> None:
    request = new.request
    values = {name: getattr(request, name) for name in ("name", "cpus", "memory_mb", "disk_gb", "image")}
    values |= {name: getattr(new, name) for name in ("uuid", "namespace", "image_id", "origin", "revision")}
    values |= {"protected": new.protected, "lost_user_data_sha256": new.lost_user_data_sha256}
    values["protected_by"] = protector_of(new.protected_by, protected=new.protected)
    values["guest"] = to_json(new.guest) if new.guest else None
    values["shakenfist_request"] = to_json(new.shakenfist_request) if new.shakenfist_request else None
    values["descent"] = descents.to_column(new.descent)
    values["disk_ids"] = to_json(new.disk_ids) if new.disk_ids else None
    values["identity_uuid"] = request.identity.uuid if request.identity else None
    values["created_by"] = new.by[:ACTOR_CHARACTERS_MAX]
    body = request.stored()
    state = InstanceState.RUNNING if request.external else new.state
    INSERT.into(target, values, request=to_json(body), state=state, node_id=node_id, decision_id=decision_id)
    if new.origin is Origin.CREATED and not request.external:
        addresses.insert_chosen(target, new.uuid, body)
    for tag, value in request.tags.items():
        INSERT_TAG.into(target, uuid=new.uuid, tag=tag, value=value)
    watches.insert(target, new.uuid, new.namespace, NeighbourRules.of(request))
    if request.snapshot_every_seconds:
        snapshot_schedules.insert(target, new.uuid, request.snapshot_every_seconds, request.snapshot_keep)


def restore_user_data(db: Database, uuid: str, node_id: int, user_data: str) -> None:
    """Give a rebuilt instance its user data back. Any other text than the one with its digest is ignored."""
    sha256 = user_data_digest(user_data)
    db.unit(lambda conn: RESTORE_USER_DATA.run(conn, uuid=uuid, node_id=node_id, user_data=user_data, sha256=sha256))


def set_options(target: Connection | Batch, uuid: str, options: Mapping[str, Any]) -> None:
    """Write `hardware.options_of` into the request. A null removes an option that is not set."""
    SET_OPTIONS.into(target, uuid=uuid, options=to_json({name: value or None for name, value in options.items()}))


def change(target: Connection | Batch, wanted: InstanceChange) -> None:
    illegal = [state for state in wanted.states if wanted.to_state not in {None, state, *LEGAL_INSTANCE[state]}]
    assert not illegal, f"an instance never moves from {illegal} to {wanted.to_state}"
    assert not wanted.sleeping or wanted.to_state is InstanceState.STOPPED, "only a stopped guest sleeps"
    is_halted = wanted.pause_reason or wanted.panicked
    assert not is_halted or wanted.to_state is InstanceState.RUNNING, "only a running guest pauses or panics"
    size: dict[str, Any] = {"cpus": None} if wanted.size is None else wanted.size.as_dict()
    size["next_size"] = None if wanted.next_size is None else to_json(wanted.next_size)
    guest = None if wanted.guest is None else to_json(wanted.guest)
    disk: dict[str, Any] = {"descent": None}
    if wanted.descent is not None:
        disk = {"descent": descents.to_column(wanted.descent.descent), "descent_at": wanted.descent.as_of_us}
    patch: dict[str, Any] = {**(wanted.request_patch or {}), **(wanted.rate_limits or {})}
    if wanted.data_disks is not None:
        patch["data_disks"] = as_stored(wanted.data_disks) or None
    if wanted.pool is not None:
        patch["pool"] = None if wanted.pool == DEFAULT_POOL else wanted.pool  # a request stores no default
    if wanted.cdroms is not None:
        patch["cdroms"] = list(wanted.cdroms) or None
        patch["virtual_hardware"] = {"drives": True}
    assert not patch or wanted.node_id is None, "SQLite would keep only one of the two changes of the request"
    disk["request_patch"] = to_json(patch) if patch else None
    if wanted.unconfirmed_disks is not None:
        disk["unconfirmed_disks"] = to_json(sorted(wanted.unconfirmed_disks))
    if wanted.disk_move is not None:
        disk["disk_move"] = to_json(wanted.disk_move) if wanted.disk_move else ""
    if wanted.rescue is not None:
        disk["rescue"] = to_json(wanted.rescue) if wanted.rescue else ""
    if wanted.disk_ids is not None:
        disk["disk_ids"] = to_json(wanted.disk_ids)
    error = wanted.error and wanted.error[:ERROR_CHARACTERS_MAX]
    CHANGE.into(target, vars(wanted), **size, **disk, guest=guest, error=error)


def move_of(column: str | None) -> DiskMove | None:
    return DiskMove.from_json(json.loads(column)) if column else None


def rescue_of(column: str | None) -> Rescue | None:
    return Rescue(**json.loads(column)) if column else None


def _items(json_array: str | None) -> tuple[Any, ...]:
    return tuple(json.loads(json_array)) if json_array else ()


def _views(db: Source, rows: Sequence[Record]) -> list[InstanceView]:
    views = {
        row["uuid"]: from_row(
            InstanceView,
            row,
            unconfirmed_disks=_items(row["unconfirmed_disks"]),
            disk_move=move_of(row["disk_move"]),
            rescue=rescue_of(row["rescue"]),
        )
        for row in rows
    }
    if with_gpus := [uuid for uuid, view in views.items() if view.request.get("gpus")]:
        for gpu in GPUS.all(db, instances=with_gpus):
            view = views[gpu["bound_to"]]
            if gpu["node_id"] == view.node_id:  # a moving instance also holds GPUs on its destination
                views[view.uuid] = replace(view, gpu_uuids=(*view.gpu_uuids, gpu["uuid"]))
    return list(views.values())

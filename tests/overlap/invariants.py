"""What must be true after every step."""

from pathlib import Path

from fleet.ledger.checks.verify import OverLimit, verify
from fleet.model.domains.domain import DomainState
from fleet.model.instances.identity import first_uuid
from fleet.services.disk_snapshots.store import DiskSnapshotStore
from fleet.services.recovery.moves_in_doubt import OLDER_DISK
from tests.overlap import hardware, promises
from tests.overlap.chains import check_chains
from tests.overlap.contents import Contents
from tests.overlap.data_disks import DataDisks
from tests.overlap.disks import History, continues
from tests.overlap.hosts import Host
from tests.overlap.ledger import Row
from tests.overlap.neighbours import Arrivals
from tests.overlap.sizes import Sizes
from tests.overlap.violation import Violation
from tests.overlap.written_data import WrittenData

MISSING = ("missing",)  # no disk has this history
REBUILDS = """SELECT instance_uuid, COUNT(*) FROM operations
    WHERE kind = 'evacuate' AND state = 'done' AND params ->> 'method' IN ('rebuild', 'restore')
        AND params ->> '$.disks[0].fate' IS NOT 'kept'
    GROUP BY instance_uuid"""
UNPROTECTED = """SELECT name FROM instances i WHERE protected AND (state IN ('deleting', 'deleted') OR EXISTS (
    SELECT 1 FROM operations WHERE instance_uuid = i.uuid
        AND (kind = 'restore' OR params ->> 'method' IN ('rebuild', 'restore'))
        AND (finished_at IS NULL OR created_at > (
            SELECT MAX(at) FROM events WHERE object_id = i.uuid AND payload ->> '$.after.protected'))))"""
RESTORING = """SELECT o.uuid FROM operations o
    JOIN instances i ON i.uuid = o.instance_uuid JOIN nodes n ON n.id = o.node_id
    WHERE i.uuid = ? AND n.name = ? AND o.kind = 'restore' AND o.state = 'running' AND o.step = 'replace'
        AND i.state IN ('stopped', 'deleting') AND NOT i.protected"""
READING_DELETED = """SELECT i.name FROM operations o JOIN instances i ON i.uuid = o.instance_uuid
    WHERE o.finished_at IS NULL AND o.kind IN ('restore', 'evacuate')
        AND o.params ->> 'snapshot' IS NOT NULL
        AND o.params ->> 'snapshot' NOT IN (SELECT uuid FROM disk_snapshots WHERE state = 'ready')"""


class Invariants:
    def __init__(self, world) -> None:
        self.needed: dict[str, History] = {}  # by uuid: the newest disk of each live instance that has had a guest
        self.deleted_snapshots: set[str] = set()  # by users
        self.damaged_files: set[Path] = set()  # in the store
        self.has_unguarded_disks = False  # one was grown by hand, and its charge follows whatever the limit
        self.sizes = Sizes(world)
        self.data_disks = DataDisks(world)
        self.contents = Contents(world)
        self.written = WrittenData(world)
        self._snapshots: dict[str, Row] = {}
        self._may_exceed = False  # in the current step
        self._unguarded: set[str] = set()
        self._returning: set[str] = set()  # the nodes that admitted nothing at the previous check
        self._world = world
        self._arrivals = Arrivals(world.db)
        self._names: dict[str, str] = {}
        self._rebuilds: dict[str, int] = {}
        self._attached_moves: set[str] = set()
        self._used: dict[tuple[str, str], int] = {}

    def excuse(self, uuid: str) -> None:
        """This step is the adoption or the forced fork of the instance, which may take a node over its limit."""
        self._may_exceed = True
        self._unguarded.add(uuid)

    def follow_restore(self, host: Host, uuid: str, disk: History) -> None:
        """A host replaces a guest's disk. Only an open restore may give the old one up."""
        if self._world.was_restored:
            return
        restores = self._world.db.rows(RESTORING, uuid, host.name)
        if not restores:
            raise Violation("a disk was replaced without a restore", f"that of {self._names[uuid]}")
        self.contents.follow_replacement(restores[0]["uuid"])
        if uuid in self.needed:
            self.needed[uuid] = disk

    def check(self) -> None:
        self.written.check()
        self._world.losses.follow_operations()
        if self._world.was_restored:
            self._check_restored_ledger()
            self._check_single_guests()
        else:
            self._check_against_ledger()
        self._check_twins()

    def _check_restored_ledger(self) -> None:
        """It is behind the hosts, so it need only agree with itself."""
        db = self._world.db
        if not db.has_changed:
            return
        db.has_changed = False
        if differences := verify(db).differences:
            raise Violation("the ledger does not verify", str(differences))
        for snapshot in db.rows("SELECT * FROM disk_snapshots WHERE state = 'ready'"):
            if snapshot["uuid"] not in self.contents.snapshots:
                self.contents.name_snapshot(snapshot)

    def _check_against_ledger(self) -> None:
        self.contents.check()  # first, while `needed` still has the disks from before this step
        if self._world.db.has_changed:
            self._world.db.has_changed = False
            self._check_ledger()
            self._check_promises()
            self._check_snapshots()
            self._follow_instances()
            self.contents.follow_disks(self.needed)
            self.sizes.follow_ledger()
            if problem := self._arrivals.problem():
                raise Violation("a neighbour's rule was broken", problem)
        self._may_exceed = False
        self._check_single_guests()
        for node in self._world.nodes.values():
            hardware.check_exclusive(node.host)
        self._check_disks()
        self.sizes.check()
        self.data_disks.check()

    def _check_ledger(self) -> None:
        for row in self._world.db.rows(UNPROTECTED):
            raise Violation("a protected instance was deleted or rebuilt", row["name"])
        found = verify(self._world.db)
        if found.differences:
            raise Violation("the ledger does not verify", str(found.differences))
        for over in found.over_limit:
            # Use that has not grown is above a limit that was lowered or first set, or was excused when it grew.
            has_grown = over.used > self._used.get((over.node, over.dimension), over.used)
            may_exceed = self._may_exceed or (self.has_unguarded_disks and over.dimension == "disk_gb")
            if has_grown and not may_exceed and not self._returns_with_unguarded(over):
                raise Violation("a node is over its limit", str(over))
        self._returning = {row["name"] for row in self._world.db.rows("SELECT name FROM nodes WHERE state = 'created'")}
        self._used = {}
        for row in self._world.db.rows("SELECT * FROM scheduler_node_capacity JOIN nodes ON id = node_id"):
            for dimension in ("cpus", "memory_mb", "disk_gb", "instances"):
                self._used[row["name"], dimension] = row[f"used_{dimension}"]

    def _check_promises(self) -> None:
        for row in self._world.db.rows(promises.STALE_PINS):
            raise Violation("a pin names another node", f"that of {row['name']}")
        for move in self._world.db.rows(promises.ATTACHED_MOVES):
            if move["operation_id"] not in self._attached_moves and not move["has_neighbour"]:
                raise Violation("a task moves an instance without the neighbour that it requires", move["name"])
            self._attached_moves.add(move["operation_id"])

    def _check_snapshots(self) -> None:
        """A complete snapshot stays, unless a user deletes it or newer scheduled ones of the same disk replace it."""
        db = self._world.db
        ready = {row["uuid"]: row for row in db.rows("SELECT * FROM disk_snapshots WHERE state = 'ready'")}
        for uuid, old in self._snapshots.items():
            if uuid in ready or uuid in self.deleted_snapshots:
                continue
            successors = [new for new in ready.values() if new["instance_uuid"] == old["instance_uuid"]]
            if not (
                old["rotating"] and any(new["rotating"] and new["taken_at"] > old["taken_at"] for new in successors)
            ):
                raise Violation("a snapshot has vanished", old["name"])
        self._snapshots = ready
        if not ready and not self.deleted_snapshots:
            return
        for uuid in ready.keys() - DiskSnapshotStore(self._world.ctx.settings).uuids():
            raise Violation("a snapshot has no files", ready[uuid]["name"])
        for uuid, snapshot in ready.items():
            if uuid not in self.contents.snapshots:
                self.contents.follow_snapshot(snapshot)
        check_chains(self._world, ready.keys())
        for row in db.rows(READING_DELETED):
            raise Violation("a snapshot was deleted while it is read", f"by {row['name']}")

    def _returns_with_unguarded(self, over: OverLimit) -> bool:
        """Whether a returning node, which admits nothing, has no room for its old guests only because of these."""
        charges = self._world.db.rows(
            "SELECT c.*, n.state FROM charges c JOIN nodes n ON n.id = c.node_id WHERE n.name = ?", over.node
        )
        # The report that records its last old guest also opens the node.
        if over.node not in self._returning and any(charge["state"] != "created" for charge in charges):
            return False
        unguarded = sum(charge[over.dimension] for charge in charges if charge["instance_uuid"] in self._unguarded)
        return over.used - unguarded <= over.limit

    def _follow_instances(self) -> None:
        """A disk is needed from when fleet first shows its guest, until a delete or a rebuild gives it up."""
        world = self._world
        rebuilds = dict(map(tuple, world.db.rows(REBUILDS)))
        needed = {}
        for instance in world.instances():
            uuid = instance["uuid"]
            self._names[uuid] = instance["name"]
            if instance["state"] == "deleting" or instance["origin"] == "adopted":
                continue
            if uuid in self.needed and rebuilds.get(uuid) == self._rebuilds.get(uuid):
                needed[uuid] = self.needed[uuid]
            if instance["state"] in {"running", "stopped"}:
                host = world.node_with(instance["node_id"]).host
                if uuid not in needed or (uuid in host.guests and self.newest_disk_was_given_up(uuid)):
                    needed[uuid] = host.history(uuid) or MISSING
        self.needed = needed
        self._rebuilds = rebuilds

    def newest_disk_was_given_up(self, uuid: str) -> bool:
        """Whether the newest disk is only on removed nodes without a charge for it, and the instance has a warning."""
        warnings = self._world.db.rows("SELECT payload FROM events WHERE object_id = ? AND level = 'warning'", uuid)
        if not any(OLDER_DISK in warning["payload"] for warning in warnings):
            return False
        holders = [node for node in self._world.nodes.values() if node.host.history(uuid) == self.needed[uuid]]
        # Only its domain shows that a copy on shared storage is complete. Nodes that just see the files cannot use it.
        owned = [node.host.root_pool(uuid).folders for node in holders if uuid in node.host.guests]
        holders = [
            node
            for node in holders
            if uuid in node.host.guests or not any(node.host.root_pool(uuid).folders is folders for folders in owned)
        ]
        if not holders or not all(node.was_removed for node in holders):
            return False
        charges = self._world.db.rows("SELECT node_id FROM charges WHERE instance_uuid = ?", uuid)
        return {charge["node_id"] for charge in charges}.isdisjoint(node.node_id for node in holders)

    def _check_single_guests(self) -> None:
        runs_on: dict[str, str] = {}
        for node in self._world.nodes.values():
            for uuid, guest in node.host.guests.items():
                if guest.state is DomainState.RUNNING and runs_on.setdefault(uuid, node.name) != node.name:
                    raise Violation("a guest runs twice", f"{guest.spec.name} on {runs_on[uuid]} and {node.name}")

    def _check_twins(self) -> None:
        """The operator vouches that a removed node is off, so its guests do not count."""
        bearers: dict[str, str] = {}
        for node in self._world.nodes.values():
            for uuid, guest in node.host.guests.items():
                if guest.state is not DomainState.RUNNING or node.was_removed:
                    continue
                if bearers.setdefault(first_uuid(uuid, guest.spec.request), uuid) != uuid:
                    raise Violation("two guests run as one machine", f"{guest.spec.name} on {node.name}")
                for interface in guest.spec.interfaces:
                    if bearers.setdefault(interface.mac, uuid) != uuid:
                        raise Violation("two guests run with one MAC address", f"{guest.spec.name} on {node.name}")

    def _check_disks(self) -> None:
        """A disk on a dead node or one that was set aside still exists."""
        newest: dict[str, History] = {}
        for node in self._world.nodes.values():
            for name, folder in node.host.all_folders():
                uuid = name.partition(".")[0]
                known = newest.get(uuid, self.needed.get(uuid))
                if known is not None and folder.disk is not None and continues(folder.disk.history, known):
                    newest[uuid] = folder.disk.history
        for uuid in self.needed:
            if uuid not in newest:
                raise Violation("a needed disk was deleted", f"that of {self._names[uuid]}")
        self.needed = newest

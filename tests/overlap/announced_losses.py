"""The data that users and operators have agreed to lose. The steps record it here, so it outlasts the ledger.

| command                       | gives up                                                                        |
|-------------------------------|---------------------------------------------------------------------------------|
| delete                        | the disks that the instance shows                                               |
| disk remove                   | that disk                                                                       |
| restore                       | the disks that it names, or else the snapshot's, except any that was added anew |
| evacuate                      | the present data of the disks that its dry run replaces without keeping a file  |
| node remove --lost            | the present data on the node's own storage                                      |
| snapshot delete, purge        | those files                                                                     |
| a schedule with a rotation    | nothing: the newer snapshots or the disks have all that an older snapshot had   |

The first three count only until their operation has ended, and only after the copies that were open before them exist.
"""

from collections.abc import Collection, Iterable
from dataclasses import dataclass

from fleet.ledger.records.instances import InstanceView
from fleet.model.disks import ROOT
from fleet.model.tasks.task import Task
from tests.overlap.disks import installed
from tests.overlap.hosts import Host
from tests.overlap.written_data import STORE, File

# The objections. Each completes the sentence "written data is lost ...".
UNASKED = "without a command"
WITH_SNAPSHOT = "with a snapshot that nobody deleted"
WITHOUT_COPY = "although its copy has failed"
BY_NAME = "because its disk has the name of another"
UNDER_DOMAIN = "under a domain on another node"
PROTECTED = "although its domain records a protection"

ENDED = """SELECT o.kind, i.state FROM operations o JOIN instances i ON i.uuid = o.instance_uuid
    WHERE o.uuid = ? AND o.finished_at IS NOT NULL"""


@dataclass(frozen=True)
class Copy:
    source: str
    result: str  # the uuid of the snapshot or of the fork
    operation: str


@dataclass(kw_only=True)
class Request:
    """A delete, a restore or the removal of a disk."""

    instance: str
    operation: str | None  # None: it has taken effect in the ledger, and the files may go at any time
    disks: Collection[str]
    copies: list[Copy]
    other_hosts: list[Host]  # those with its domain, if the node that the user was shown has none
    is_protected: bool
    namesakes: Collection[str] = ()  # of a restore: the disks that only share their name with the snapshot's


class AnnouncedLosses:
    def __init__(self, world) -> None:
        self.protected: set[str] = set()  # by their users' latest word
        self._world = world
        self._copies: list[Copy] = []
        self._unwanted: set[str] = set()  # the operations that were cancelled by name, and the deleted instances
        self._requests: list[Request] = []
        self._entries: set[tuple[str, str, str]] = set()  # storage, folder and entry

    def objection(self, file: File, entry: str) -> str | None:
        """Return why an entry was not to be lost with this file."""
        if (file.storage, file.folder, entry) in self._entries:
            return None
        return self.objection_to_removal(file)

    def objection_to_removal(self, file: File) -> str | None:
        if file.storage == STORE:
            return WITH_SNAPSHOT
        requests = [request for request in self._requests if request.instance == file.folder]
        objections = [self._objection_to(request, file) for request in requests if file.disk in request.disks]
        if None in objections:
            return None
        return objections[-1] if objections else UNASKED

    def follow_operations(self) -> None:
        """Forget the requests that have ended. A restored ledger may have them open again."""
        for request in [request for request in self._requests if request.operation]:
            for ended in self._world.db.rows(ENDED, request.operation):
                if (ended["kind"], ended["state"]) == ("delete", "deleted"):
                    request.operation = None
                else:
                    self._requests.remove(request)

    # The commands.

    def copy(self, source: str, result: str, operation: str) -> None:
        self._copies.append(Copy(source, result, operation))

    def cancel(self, operation: str) -> None:
        self._unwanted.add(operation)

    def delete(self, instance: InstanceView, operation: str | None) -> None:
        self._unwanted.add(instance.uuid)
        self._request(instance, operation, [disk.name for disk in instance.disks])

    def remove_disk(self, instance: InstanceView, operation: str, disk: str) -> None:
        self._request(instance, operation, [disk])

    def restore(self, instance: InstanceView, operation: str, snapshot, named: Collection[str]) -> None:
        written = self._world.invariants.written
        origins = {file.disk: file.history[0] for file in written.snapshots[snapshot.uuid]}
        request = self._request(instance, operation, named or origins.keys())
        if named or snapshot.instance_uuid != instance.uuid:  # the answer warns of another instance's snapshot
            return
        host = self._world.nodes[instance.node].host
        files = {name: file for pool in host.pools.values() for name, file in pool.files(instance.uuid).items()}
        request.namesakes = [
            name
            for name, file in files.items()
            if name != ROOT and file.history[0] != origins.get(name) and installed(file.history) is None
        ]

    def evacuate(self, dry_run: Task) -> None:
        files = self._world.invariants.written.files
        for move in dry_run.moves:
            if move.details["action"] in {"restore", "rebuild"}:
                actions = {disk["name"]: disk["fate"] for disk in move.details.get("disks", ())} or {ROOT: "rebuilt"}
                disks = {name for name, action in actions.items() if action in {"restored", "rebuilt", "blank"}}
                self.give_up(file for file in files if file.folder == move.instance_uuid and file.disk in disks)

    def remove_lost(self, node: str) -> None:
        self.give_up(file for file in self._world.invariants.written.files if file.storage == node)

    def give_up(self, files: Iterable[File]) -> None:
        self._entries.update((file.storage, file.folder, entry) for file in files for entry in file.writes)

    def _request(self, instance: InstanceView, operation: str | None, disks: Collection[str]) -> Request:
        world = self._world
        uuid = instance.uuid
        unfinished = {row["uuid"] for row in world.operations("pending", "running")}
        hosts = {name: node.host for name, node in world.nodes.items() if uuid in node.host.guests}
        is_recorded = any(host.guests[uuid].spec.protected for host in hosts.values())
        request = Request(
            instance=uuid,
            operation=operation,
            disks=disks,
            copies=[copy for copy in self._copies if copy.source == uuid and copy.operation in unfinished],
            other_hosts=[] if instance.node in hosts else list(hosts.values()),
            is_protected=uuid in self.protected and is_recorded,
        )
        self._requests.append(request)
        return request

    def _objection_to(self, request: Request, file: File) -> str | None:
        written = self._world.invariants.written
        for copy in request.copies:
            exists = copy.result in written.snapshots or copy.result in written.shown
            if not exists and self._unwanted.isdisjoint({copy.operation, copy.result}):
                return WITHOUT_COPY
        if file.disk in request.namesakes:
            return BY_NAME
        if request.is_protected and request.instance in self.protected:
            return PROTECTED
        for host in request.other_hosts:
            can_report = host.is_on and self._world.nodes[host.name].is_registered
            if can_report and request.instance in host.guests and host.pools[file.pool].storage == file.storage:
                return UNDER_DOMAIN
        return None

"""`client.instances` and `client.operations`."""

import time
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from typing import Any, Final, Required, TypedDict, Unpack

from fleet.client import goals, waiting
from fleet.client.errors import AmbiguousName, ApiError, UnexpectedResponse, WaitError, WaitFailed
from fleet.client.events import EventSearch, events_of
from fleet.client.goals import Goal
from fleet.client.records import (
    AdoptedDefinition,
    ConsoleText,
    Event,
    Explanation,
    Instance,
    LoadHistory,
    Operation,
    RecreatePreview,
    TakeoverPreview,
    Top,
    UpdatedInstance,
)
from fleet.client.routes import expecting, segment, with_query, without_none
from fleet.client.session import Session
from fleet.client.waiting import DISK_WAIT_SECONDS, WAIT_SECONDS, OnPoll

TYPING_SECONDS: Final = 270.0  # the API stops typing a little earlier

InstanceReference = str | Instance
"""A uuid, a name or a record. A name means an instance of the client's own namespace, also for the admin."""


class InstanceFields(TypedDict, total=False):
    """What `POST /instances` takes besides the name."""

    cpus: Required[int]
    memory_mb: Required[int]
    disk_gb: int
    pool: str
    data_disks: list[dict[str, Any]]
    namespace: str | None
    max_cpus: int
    max_memory_mb: int
    dedicated: bool
    huge_pages_mb: int
    image: str
    cdroms: list[str]
    virtual_hardware: dict[str, Any]
    snapshot: str
    snapshot_every_seconds: int
    snapshot_keep: int
    snapshot_policy: str
    ssh_keys: list[str]
    user_data: str
    networks: list[str]
    fixed_addresses: dict[str, dict[str, Any]]
    tags: dict[str, str] | list[str]
    notes: str
    affinity: dict[str, Any] | None
    metadata: dict[str, Any] | None
    placement: dict[str, Any]
    placement_rules: list[dict[str, Any]] | None
    region: str
    arch: str
    gpus: int
    gpu_kind: str
    gpu_profile: str
    custom_resources: dict[str, int]
    strategy: str
    sleep_after_idle_seconds: int
    restart: str
    shutdown_seconds: int
    disk_iops: int
    disk_rate_mb: int
    network_rate_mb: int
    wait_for_capacity_seconds: int
    make_room: bool
    unique_name: bool  # makes `explain` refuse a name that is in use, as `create` always does
    stopped: bool
    external: bool


class InstanceChanges(TypedDict, total=False):
    """What `PATCH /instances/{uuid}` takes. None removes a value, also as the value of a tag."""

    name: str
    tags: Mapping[str, str | None] | None
    notes: str
    metadata: dict[str, Any] | None
    placement: dict[str, Any]
    placement_rules: list[dict[str, Any]] | None
    affinity: dict[str, Any] | None
    protected: bool
    snapshot_every_seconds: int
    snapshot_keep: int
    snapshot_policy: str
    restart: str
    shutdown_seconds: int
    disk_iops: int
    disk_rate_mb: int
    network_rate_mb: int
    networks: list[str]
    fixed_addresses: dict[str, dict[str, Any]]
    floating_addresses: dict[str, list[str]]
    filters: dict[str, bool]
    virtual_hardware: dict[str, Any]
    reset_variables: bool
    force: bool
    dry_run: bool
    expected: dict[str, Any]


class Accepted:
    """Work on an instance that the API has accepted. `operation_id` is None if it is done, or waits for capacity."""

    def __init__(
        self, session: Session, answer: Any, name: str, timeout: float = WAIT_SECONDS, goal: Goal | None = None
    ) -> None:
        if not isinstance(answer, dict) or "uuid" not in answer:
            raise UnexpectedResponse("the answer is not that of fleet: it names no instance")
        self.raw: dict[str, Any] = answer
        self.uuid: str = answer["uuid"]
        self.state: str = answer["state"]
        self.operation_id: str | None = answer.get("operation_id")
        self.warnings: list[str] = answer.get("warnings", [])
        self.not_restored: list[str] = answer.get("not_restored", [])  # only of a recreate
        self.operation: Operation | None = None  # its result, after `wait`
        self._session = session
        self._name = name
        self._timeout = timeout
        self._goal = goal

    def __repr__(self) -> str:
        return f"Accepted(uuid={self.uuid!r}, state={self.state!r}, operation_id={self.operation_id!r})"

    def wait(self, timeout: float | None = None, on_poll: OnPoll[Operation] = None) -> Instance:
        """Return the instance once the work has reached its goal, or raise `WaitFailed` or `WaitTimeout`.

        The default is 5 minutes, or 6 hours for work that may copy a disk, plus `wait_for_capacity_seconds` and the
        guest's time to shut down. A stop or reboot fails if that time runs out.
        """
        is_default = timeout is None
        timeout = self._timeout if timeout is None else timeout
        operation_id = self.operation_id
        if operation_id is None and self.state == "pending":
            deadline = time.monotonic() + timeout
            waiting.for_node(self._session, self.uuid, timeout)
            operation_id = waiting.create_operation(self._session, self.uuid)
            timeout = max(0.0, deadline - time.monotonic())
        if operation_id is not None:
            self.operation = waiting.for_operation(
                self._session, operation_id, timeout, on_poll, name=self._name, allows_shutdown=is_default
            )
        instance = Instance.of(self._session.get(instance_path(self.uuid)))
        if self._goal is not None:
            self._goal(instance)
        return instance


class DiskChange(Accepted):
    def needs_restart(self) -> bool:
        """Say whether the running guest gets an added disk or CD-ROM only at its next start. Ask after `wait`."""
        return self.operation_id is not None and Operations(self._session).get(self.operation_id).step == "next_start"


class AcceptedGroup:
    """The instances of a group, by name. With `apart`, `tag` is the tag that they all have, as `KEY=VALUE`."""

    def __init__(self, session: Session, answer: Any, timeout: float) -> None:
        if not isinstance(answer, dict) or "instances" not in answer:
            raise UnexpectedResponse("the answer is not that of fleet: it names no instances")
        self.raw: dict[str, Any] = answer
        self.members = {
            member["name"]: Accepted(session, member, member["name"], goal=goals.require_created)
            for member in answer["instances"]
        }
        self.tag: str | None = answer["tag"]
        self.warnings: list[str] = answer["warnings"]
        self._timeout = timeout

    def __repr__(self) -> str:
        return f"AcceptedGroup(members={list(self.members)!r}, tag={self.tag!r})"

    def wait(self, timeout: float | None = None) -> list[Instance]:
        """Wait for all members, even if one fails. They share the timeout.

        Raises `WaitFailed` if any has failed, or else `WaitTimeout`. Its `last` has the error of each, by name.
        """
        deadline = time.monotonic() + (self._timeout if timeout is None else timeout)
        running = []
        errors: dict[str, WaitError] = {}
        for name, member in self.members.items():
            try:
                running.append(member.wait(max(0.0, deadline - time.monotonic())))
            except WaitError as error:
                errors[name] = error
        if not errors:
            return running
        failed = [error for error in errors.values() if isinstance(error, WaitFailed)]
        first = failed[0] if failed else next(iter(errors.values()))
        message = f"not ready: {', '.join(errors)}; {len(running)} of {len(self.members)} are running"
        raise type(first)(message, *(error.message for error in failed), uuid=first.uuid, last=errors)


class Instances:
    def __init__(self, session: Session) -> None:
        self._session = session

    def create(self, name: str, *, idempotency_key: str | None = None, **fields: Unpack[InstanceFields]) -> Accepted:
        """Reserve capacity on the best node. With the same `idempotency_key`, a second call gets the first answer."""
        answer = self._place("/instances", without_none(name=name, **fields), idempotency_key)
        timeout = DISK_WAIT_SECONDS if _copies_much(fields) or fields.get("make_room") else WAIT_SECONDS
        timeout += fields.get("wait_for_capacity_seconds") or 0
        return Accepted(self._session, answer, name, timeout, goals.require_created)

    def create_group(
        self,
        name: str,
        count: int,
        *,
        apart: str | None = None,
        idempotency_key: str | None = None,
        **fields: Unpack[InstanceFields],
    ) -> AcceptedGroup:
        """Reserve capacity for `NAME-1` to `NAME-COUNT`, or for none. `apart` is `node`, or the key of a label.

        In a refusal, `problem["fits"]` says how many would fit.
        """
        body = without_none(instance=without_none(name=name, **fields), count=count, apart=apart)
        answer = self._session.request("POST", "/instances/batch", body, idempotency_key=idempotency_key)
        return AcceptedGroup(self._session, answer, DISK_WAIT_SECONDS if _copies_much(fields) else WAIT_SECONDS)

    def preview_group(
        self, name: str, count: int, *, apart: str | None = None, **fields: Unpack[InstanceFields]
    ) -> dict[str, str | None]:
        """Return a possible node for each member, or None if nodes are hidden. Raises what `create_group` would."""
        body = without_none(instance=without_none(name=name, **fields), count=count, apart=apart, dry_run=True)
        answer = self._session.request("POST", "/instances/batch", body)
        return {member["name"]: member["node"] for member in answer["instances"]}

    def explain(self, name: str = "instance", **fields: Unpack[InstanceFields]) -> Explanation:
        """Say where `create` would place it, and change nothing. A refusal is a result too."""
        return Explanation.of(self._session.request("POST", "/placements/explain", without_none(name=name, **fields)))

    def get(self, instance: InstanceReference) -> Instance:
        """A deleted instance is found only by its uuid."""
        return Instance.of(self._session.get(instance_path(instance)))

    def find(self, name: str, *, namespace: str | None = None) -> Instance | None:
        """Return the instance of that name in one namespace, by default the client's own, or None."""
        segment(name)  # an empty filter would match every instance
        namespace = namespace or self._session.namespace
        found = self.list(name=name, namespace=namespace)
        if len(found) > 1:
            problem = {
                "code": "ambiguous_name",
                "status": 409,
                "detail": f"several instances of {namespace} have the name {name}: a uuid is needed",
                "instances": [instance.raw for instance in found],
            }
            raise AmbiguousName(problem, *(f"{instance.uuid} is {instance.state}" for instance in found))
        return found[0] if found else None

    def update(self, instance: InstanceReference, /, **changes: Unpack[InstanceChanges]) -> UpdatedInstance:
        """Change what is given. Tags and metadata are merged with its own. `networks` needs a stopped guest."""
        return UpdatedInstance.of(self._session.request("PATCH", instance_path(instance), changes))

    def resize(
        self,
        instance: InstanceReference,
        *,
        cpus: int | None = None,
        memory_mb: int | None = None,
        disk_gb: int | None = None,
        custom_resources: dict[str, int | None] | None = None,
        dedicated: bool | None = None,
        huge_pages_mb: int | None = None,
        deadline_seconds: int | None = None,
        expected: dict[str, Any] | None = None,
    ) -> Accepted:
        """It migrates if its node has no room. What cannot apply live stays in `pending_resize` until a reboot.

        Of `custom_resources`, only those that are named change; 0 removes one.
        Only a stopped instance can change `dedicated` and `huge_pages_mb`; False and 0 turn them off.
        """
        body = without_none(
            cpus=cpus,
            memory_mb=memory_mb,
            disk_gb=disk_gb,
            custom_resources=custom_resources,
            dedicated=dedicated,
            huge_pages_mb=huge_pages_mb,
            deadline_seconds=deadline_seconds,
            expected=expected,
        )
        return self._act(instance, "resize", body, DISK_WAIT_SECONDS)

    def explain_resize(
        self,
        instance: InstanceReference,
        *,
        cpus: int | None = None,
        memory_mb: int | None = None,
        disk_gb: int | None = None,
        custom_resources: dict[str, int | None] | None = None,
        dedicated: bool | None = None,
        huge_pages_mb: int | None = None,
    ) -> Explanation:
        return self._explain_again(
            instance,
            reason="resize",
            cpus=cpus,
            memory_mb=memory_mb,
            disk_gb=disk_gb,
            custom_resources=custom_resources,
            dedicated=dedicated,
            huge_pages_mb=huge_pages_mb,
        )

    def add_disk(
        self,
        instance: InstanceReference,
        name: str,
        *,
        size_gb: int,
        pool: str | None = None,
        snapshot: bool = True,
        dry_run: bool = False,
    ) -> DiskChange:
        """Add a blank disk, which must fit on the instance's node. With `snapshot=False`, snapshots leave it out."""
        body = without_none(name=name, size_gb=size_gb, pool=pool, snapshot=snapshot, dry_run=dry_run)
        answer = self._place(f"{instance_path(instance)}/disks", body)
        return DiskChange(self._session, answer, _name_of(instance))

    def update_disk(
        self,
        instance: InstanceReference,
        name: str,
        *,
        size_gb: int | None = None,
        snapshot: bool | None = None,
        dry_run: bool = False,
        expected: dict[str, Any] | None = None,
    ) -> DiskChange:
        """Grow a data disk, or choose whether future snapshots hold it."""
        body = without_none(size_gb=size_gb, snapshot=snapshot, dry_run=dry_run, expected=expected)
        answer = self._place(_disk_path(instance, name), body, method="PATCH")
        return DiskChange(self._session, answer, _name_of(instance))

    def move_disk(
        self,
        instance: InstanceReference,
        name: str,
        *,
        pool: str,
        assume_current: bool = False,
        dry_run: bool = False,
        expected: dict[str, Any] | None = None,
    ) -> DiskChange:
        """Move a disk to another pool of the instance's node. The root disk is `root`."""
        body = without_none(pool=pool, assume_current=assume_current, dry_run=dry_run, expected=expected)
        answer = self._place(f"{_disk_path(instance, name)}/move", body)
        return DiskChange(self._session, answer, _name_of(instance), DISK_WAIT_SECONDS)

    def remove_disk(
        self, instance: InstanceReference, name: str, *, expected: dict[str, Any] | None = None
    ) -> DiskChange:
        """Delete a data disk with all its data, once the guest has released it."""
        answer = self._session.request("DELETE", _disk_path(instance, name), expecting(expected))
        return DiskChange(self._session, answer, _name_of(instance))

    def migrate(
        self,
        instance: InstanceReference,
        *,
        node: str | None = None,
        bandwidth_mb: int | None = None,
        expected: dict[str, Any] | None = None,
    ) -> Accepted:
        """Move it to the best other node. Only the admin can name a node, or a bandwidth in MiB/s (0: no limit)."""
        body = without_none(node=node, bandwidth_mb=bandwidth_mb, expected=expected)
        return self._act(instance, "migrate", body, DISK_WAIT_SECONDS, partial(goals.require_node, node=node))

    def explain_migration(self, instance: InstanceReference, *, node: str | None = None) -> Explanation:
        return self._explain_again(instance, reason="migrate", node=node)

    def start(self, instance: InstanceReference, *, boot: str | None = None, new_tpm: bool = False) -> Accepted:
        """`boot="cdrom"`: a stopped guest tries drive 1 first, once. `new_tpm`: replace a missing TPM."""
        body = without_none(boot=boot, new_tpm=new_tpm or None)
        return self._act(instance, "start", body or None, goal=goals.require_running)

    def insert_cdrom(
        self, instance: InstanceReference, image: str, *, drive: int = 1, expected: dict[str, Any] | None = None
    ) -> DiskChange:
        """Put an ISO into a drive, in place of its CD-ROM. A guest without drives gets them at its next start."""
        body = without_none(image=image, expected=expected)
        answer = self._place(f"{instance_path(instance)}/cdroms/{drive}", body, method="PUT")
        return DiskChange(self._session, answer, _name_of(instance), DISK_WAIT_SECONDS)

    def eject_cdrom(
        self, instance: InstanceReference, *, drive: int = 1, expected: dict[str, Any] | None = None
    ) -> Accepted:
        """Empty a drive, even if the guest has locked its tray."""
        answer = self._place(f"{instance_path(instance)}/cdroms/{drive}", expecting(expected), method="DELETE")
        return Accepted(self._session, answer, _name_of(instance), WAIT_SECONDS)

    def stop(
        self, instance: InstanceReference, *, force: bool = False, shutdown_seconds: int | None = None
    ) -> Accepted:
        """Ask the guest to shut down. That fails after its timeout or `shutdown_seconds`. `force` cuts its power."""
        body = without_none(force=force or None, shutdown_seconds=shutdown_seconds)
        return self._act(instance, "stop", body or None, goal=goals.require_stopped)

    def reboot(self, instance: InstanceReference, *, hard: bool = False) -> Accepted:
        return self._act(instance, "reboot", {"hard": True} if hard else None, goal=goals.require_running)

    def rescue(self, instance: InstanceReference, image: str, *, ssh_keys: Sequence[str] | None = None) -> Accepted:
        """Boot a stopped instance from a temporary disk, with its own disks beside it. `stop` ends the rescue."""
        body = without_none(image=image, ssh_keys=ssh_keys)
        return self._act(instance, "rescue", body, DISK_WAIT_SECONDS, goals.require_rescue)

    def fork(self, instance: InstanceReference, *, name: str | None = None) -> Accepted:
        """Create an instance on the same node from a copy of this one's disks."""
        answer = self._place(f"{instance_path(instance)}/fork", without_none(name=name))
        return Accepted(
            self._session, answer, name or f"{_name_of(instance)}-fork", DISK_WAIT_SECONDS, goals.require_created
        )

    def recreate(
        self,
        snapshot: str,
        *,
        namespace: str | None = None,
        name: str | None = None,
        idempotency_key: str | None = None,
    ) -> Accepted:
        """Bring a deleted guest back from a snapshot. If `not_restored` lists anything, `wait` raises at the end."""
        body = without_none(snapshot=snapshot, namespace=namespace, name=name)
        answer = self._place("/instances/recreate", body, idempotency_key)
        goal = partial(goals.require_recreated, not_restored=answer["not_restored"])
        return Accepted(self._session, answer, answer["name"], DISK_WAIT_SECONDS, goal)

    def preview_recreate(
        self, snapshot: str, *, namespace: str | None = None, name: str | None = None
    ) -> RecreatePreview:
        """Say what `recreate` would do, and change nothing. Raises if the guest exists or may still run."""
        body = without_none(snapshot=snapshot, namespace=namespace, name=name, dry_run=True)
        return RecreatePreview.of(self._session.request("POST", "/instances/recreate", body))

    def definition(self, adopted: InstanceReference) -> AdoptedDefinition:
        """Ask the node for the libvirt definition of an adopted guest. Admin only."""
        return AdoptedDefinition.of(self._session.get(f"{instance_path(adopted)}/definition"))

    def take_over(
        self, adopted: InstanceReference, last_start: int, name: str, **fields: Unpack[InstanceFields]
    ) -> Accepted:
        """Like `create`, but replace a stopped, adopted guest. Take `last_start` from `definition`, before any copy."""
        body = {"instance": without_none(name=name, **fields), "last_start": last_start}
        answer = self._place(f"{instance_path(adopted)}/takeover", body)
        return Accepted(self._session, answer, name, DISK_WAIT_SECONDS, goals.require_created)

    def preview_take_over(
        self, adopted: InstanceReference, last_start: int, name: str, **fields: Unpack[InstanceFields]
    ) -> TakeoverPreview:
        """Say what `take_over` would do, and change nothing. Raises if the guest is not stopped."""
        body = {"instance": without_none(name=name, **fields), "last_start": last_start, "dry_run": True}
        return TakeoverPreview.of(self._session.request("POST", f"{instance_path(adopted)}/takeover", body))

    def restore(self, instance: InstanceReference, snapshot: str, *, disks: Sequence[str] | None = None) -> Accepted:
        """Replace the disks of a stopped instance with those that a snapshot has, or only `disks`, such as `root`."""
        return self._act(instance, "restore", without_none(snapshot=snapshot, disks=disks), DISK_WAIT_SECONDS)

    def delete(self, instance: InstanceReference, *, delete_disks: bool = False) -> Accepted:
        """An adopted guest keeps its disks unless `delete_disks` is set."""
        answer = self._session.request("DELETE", instance_path(instance), query={"delete_disks": delete_disks or None})
        waits_for_copy = isinstance(answer, dict) and answer.get("state") != "deleting"
        timeout = DISK_WAIT_SECONDS if waits_for_copy else WAIT_SECONDS
        return Accepted(self._session, answer, _name_of(instance), timeout, goals.require_deleted)

    def preview_delete(self, instance: InstanceReference) -> Sequence[str]:
        """Raise what `delete` would raise, or return its warnings, such as when snapshots expire. Nothing changes."""
        answer = self._session.request("DELETE", instance_path(instance), query={"dry_run": True})
        return list(answer["warnings"])

    def wait_for_address(self, instance: InstanceReference, timeout: float = WAIT_SECONDS) -> Instance:
        """Return the instance once `known_addresses` has one."""
        return waiting.for_address(self._session, self.get(instance).uuid, timeout)

    def events(self, instance: InstanceReference, **search: Unpack[EventSearch]) -> Iterator[Event]:
        return events_of(self._session, instance_path(instance), search)

    def load(self, instance: InstanceReference) -> LoadHistory:
        """Fetch the guest's load over the last hour and day from its node."""
        return LoadHistory.of(self._session.get(f"{instance_path(instance)}/load"))

    def top(self, *, node: str | None = None, limit: int | None = None) -> Top:
        """Return the busiest and the most starved guests."""
        return Top.of(self._session.get("/top", node=node, limit=limit))

    def console(self, instance: InstanceReference, *, offset: int = 0, limit: int | None = None) -> ConsoleText:
        """Read `limit` bytes of the console log. A negative `offset` counts from its end."""
        return ConsoleText.of(self._session.get(f"{instance_path(instance)}/console", offset=offset, limit=limit))

    def screenshot(self, instance: InstanceReference, *, head: int = 1) -> bytes:
        """Return a PNG of the guest's screen. `head` chooses among several monitors."""
        picture = bytearray()
        self._session.download(with_query(f"{instance_path(instance)}/screenshot", {"head": head}), picture.extend)
        return bytes(picture)

    def send_keys(
        self, instance: InstanceReference, *keys: str, text: str = "", interval_ms: int | None = None
    ) -> None:
        """Type `text` for a US layout, then press `keys`, such as `"ctrl-alt-del"`. Return after the last press."""
        body = without_none(text=text or None, keys=keys or None, interval_ms=interval_ms)
        response = self._session.send("POST", f"{instance_path(instance)}/keys", body, timeout=TYPING_SECONDS)
        if not response.ok:  # `request` would keep the text in its exception
            raise response.error(f"{instance_path(instance)}/keys")

    def list(
        self,
        *,
        namespace: str | None = None,
        name: str | None = None,
        state: str | None = None,
        node: str | None = None,
        search: str | None = None,
        tags: Mapping[str, str | None] | None = None,
        limit: int | None = None,
    ) -> list[Instance]:
        """List instances, newest first. All `tags` must match, and None matches any value."""
        tag = [key if value is None else f"{key}={value}" for key, value in (tags or {}).items()]
        found = self._session.iterate(
            "/instances", namespace=namespace, name=name, state=state, node=node, search=search, tag=tag, limit=limit
        )
        return [Instance.of(document) for document in found]

    def _act(
        self,
        instance: InstanceReference,
        verb: str,
        body: Any = None,
        timeout: float = WAIT_SECONDS,
        goal: Goal | None = None,
    ) -> Accepted:
        answer = self._place(f"{instance_path(instance)}/{verb}", body)
        return Accepted(self._session, answer, _name_of(instance), timeout, goal)

    def _place(self, path: str, body: Any, idempotency_key: str | None = None, *, method: str = "POST") -> Any:
        try:
            return self._session.request(method, path, body, idempotency_key=idempotency_key)
        except ApiError as refusal:
            self._session.fetch_remedies(refusal)
            raise

    def _explain_again(self, instance: InstanceReference, **fields: Any) -> Explanation:
        body = without_none(instance=reference_of(instance), **fields)
        return Explanation.of(self._session.request("POST", "/placements/explain", body))


class Operations:
    def __init__(self, session: Session) -> None:
        self._session = session

    def get(self, uuid: str) -> Operation:
        return Operation.of(self._session.get(f"/operations/{segment(uuid)}"))

    def wait(self, uuid: str, timeout: float | None = None, on_poll: OnPoll[Operation] = None) -> Operation:
        """Return the operation once it is done, or raise `WaitFailed` or `WaitTimeout`."""
        seconds = WAIT_SECONDS if timeout is None else timeout
        return waiting.for_operation(self._session, uuid, seconds, on_poll, allows_shutdown=timeout is None)

    def retry(self, uuid: str) -> Operation:
        return Operation.of(self._session.request("POST", f"/operations/{segment(uuid)}/retry"))

    def finish(self, uuid: str, *, max_pause_seconds: int | None = None) -> Operation:
        """Tell a migration to pause its guest and copy the rest: at once, or when that should take no longer."""
        body = without_none(max_pause_seconds=max_pause_seconds)
        return Operation.of(self._session.request("POST", f"/operations/{segment(uuid)}/finish", body))

    def cancel(self, uuid: str) -> Operation:
        return Operation.of(self._session.request("POST", f"/operations/{segment(uuid)}/cancel"))

    def list(
        self,
        *,
        instance: InstanceReference | None = None,
        state: str | None = None,
        node: str | None = None,
        limit: int | None = None,
    ) -> list[Operation]:
        """List operations, newest first."""
        reference = None if instance is None else reference_of(instance)
        found = self._session.iterate("/operations", instance=reference, state=state, node=node, limit=limit)
        return [Operation.of(document) for document in found]


def reference_of(instance: InstanceReference) -> str:
    return instance.uuid if isinstance(instance, Instance) else instance


def instance_path(instance: InstanceReference) -> str:
    return f"/instances/{segment(reference_of(instance))}"


def _disk_path(instance: InstanceReference, name: str) -> str:
    return f"{instance_path(instance)}/disks/{segment(name)}"


def _name_of(instance: InstanceReference) -> str:
    return instance.name if isinstance(instance, Instance) else instance


def _copies_much(fields: InstanceFields) -> bool:
    return bool(fields.get("snapshot") or fields.get("cdroms"))

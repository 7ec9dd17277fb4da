"""Everything that can happen in the simulation. A step is a line of text: the name of a function here, and its words.

To add a command, write a function that calls its service as its route does. `@step` gives its weight, and for each
word a function that lists the values which make sense now; a value that is listed twice is twice as likely. A step
that makes no sense, as after shrinking, raises `Impossible` or a `FleetError` and has no effect.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace
from unittest.mock import patch

from fleet.hypervisor.contract import DomainSpec
from fleet.ledger.claims import claim_views
from fleet.ledger.records import cluster_config, disk_snapshots, instances, operations
from fleet.model.backtest import BacktestRequest
from fleet.model.disks import DEFAULT_POOL, Disk
from fleet.model.domain import DomainState, PauseReason, StopCause
from fleet.model.lifecycle import OperationKind
from fleet.model.node import Scheduling
from fleet.model.request import InstanceRequest
from fleet.model.resources import Amounts
from fleet.model.update import InstanceUpdate
from fleet.services.access import claims
from fleet.services.access.authentication import Caller
from fleet.services.backtest.comparison import compare
from fleet.services.disk_snapshots import catalogue
from fleet.services.disk_snapshots import rebuild as snapshot_rebuild
from fleet.services.disk_snapshots.store import DiskSnapshotStore, file_name
from fleet.services.inventory import nodes
from fleet.services.operations import snapshot_schedule
from fleet.services.operations.cancel import cancel as cancel_operation
from fleet.services.operations.create import create_instance
from fleet.services.operations.delete import delete_instance
from fleet.services.operations.disk_requests import AddDisk, RemoveDisk, UpdateDisk, change_disk
from fleet.services.operations.fork import fork as fork_instance
from fleet.services.operations.fork import fork_request
from fleet.services.operations.migrate import migrate_instance
from fleet.services.operations.power import change_power
from fleet.services.operations.resize import resize_instance
from fleet.services.operations.restore import restore_instance
from fleet.services.operations.retry import retry as retry_operation
from fleet.services.operations.snapshot import take_snapshot
from fleet.services.operations.update import update_instance
from fleet.services.recovery import domain_audit, fencing, lost_node, removed_node
from fleet.services.recovery.adopt import adopt as adopt_domain
from fleet.services.recovery.restore import discard_open_work
from fleet.services.scheduling.place import Refusal
from fleet.services.scheduling.survival_proof import UNPROTECTED
from fleet.services.tasks import drain as drain_task
from fleet.services.tasks import evacuate as evacuate_task
from fleet.services.tasks import loss_report, runner
from fleet.services.tasks import rebalance as rebalance_task
from fleet.services.tasks import steps as task_steps
from tests.overlap import choices, hardware, leftovers, neighbours
from tests.overlap.choices import Choices, one_of
from tests.overlap.daemons import CALL_TROUBLES, CHANGING, HYPERVISOR_TROUBLES, ROUNDS, Node
from tests.overlap.fencer import fencing_turn
from tests.overlap.hosts import LEASE_SECONDS, POLLS, Guest, Shape
from tests.overlap.ledger import TENANTS
from tests.overlap.pools import BULK
from tests.overlap.violation import Violation
from tests.overlap.world import RENAMED, World

ADMIN = Caller(namespace="system", key="admin")
SILENT_SECONDS = 121  # after this time without a sample, a node may be evacuated
RESTORE_SECONDS = 30  # the leases in a backup have expired when the daemons start
LICENSED_TENANT = TENANTS[1]  # its creates and resizes ask for a licence with each vCPU
LICENCES = 100  # of each node; so many that the vCPUs decide where an instance fits


class Impossible(Exception):
    """The step does not apply to the world as it is."""


@dataclass(frozen=True)
class Step:
    run: Callable[..., str | None]  # it may return a line that says more plainly what it did
    weight: float
    words: tuple[Choices, ...]
    is_optional: bool  # False: runs would stall without it, or it makes sense only after an optional one


STEPS: dict[str, Step] = {}


def step(weight: float, *words: Choices, is_optional: bool = True):
    def register(run):
        STEPS[run.__name__] = Step(run=run, weight=weight, words=words, is_optional=is_optional)
        return run

    return register


def require(condition: object) -> None:
    if not condition:
        raise Impossible


def _instance(world: World, name: str):
    require(name in world.uuids)
    instance = instances.get(world.db, world.uuids[name])
    require(instance)  # a restored ledger may lack it
    return instance


def _node(world: World, name: str) -> Node:
    require(name in world.nodes)
    return world.nodes[name]


def _operation(world: World, name: str, *states: str):
    found = [operation for operation in world.operations(*states) if operation["name"] == name]
    require(found)
    return operations.get(world.db, found[0]["uuid"])


def _placed(result):
    require(not isinstance(result, Refusal))
    return result


# Users.


@step(
    0.7,
    choices.new_names,
    one_of("1", "1", "2"),
    one_of("", "", "", "sleepy", "growing", "waiting", "pinned", "tagged", "attached", "attached", "keep-room"),
    is_optional=False,
)
def create(world, name, cpus="1", option=""):
    require(name not in world.uuids)
    options = {
        "sleepy": {"sleep_after_idle_seconds": 1},
        "growing": {"max_cpus": 4, "max_memory_mb": 1024},
        "waiting": {"wait_for_capacity_seconds": 600},
        "pinned": {"placement": {"node": "n1"}},
        "tagged": {"tags": ["app"]},
        "attached": {"tags": ["app"], "affinity": {"require_with_tag": ["app"]}},
        "keep-room": {"strategy": "keep-room"},
    }
    tenant = TENANTS[ord(name[0]) % len(TENANTS)]
    resources = {"licence": int(cpus)} if tenant == LICENSED_TENANT else {}
    request = InstanceRequest(
        name=name, cpus=int(cpus), memory_mb=512, disk_gb=3, custom_resources=resources, **options.get(option, {})
    )
    world.uuids[name] = _placed(create_instance(world.ctx, tenant, request)).uuid


@step(3, choices.new_names, one_of(*neighbours.KINDS))
def neighbour(world, name, kind):
    """Create an instance that has a tag, avoids that tag, or both."""
    require(name not in world.uuids)
    request = InstanceRequest(name=name, cpus=1, memory_mb=512, disk_gb=3, **neighbours.KINDS[kind])
    world.uuids[name] = _placed(create_instance(world.ctx, TENANTS[0], request)).uuid


@step(1, choices.new_names, one_of("1", "1", "2"))
def create_surviving(world, name, cpus):
    """A create under `SURVIVE=node`. The key is set only for this step, because these few vCPUs would admit little."""

    def configure(value):
        cluster_config.store(world.db, "SURVIVE", value)
        world.ctx.configuration.forget()

    def stranded():
        losses = loss_report.report(world.ctx, "node", len(world.nodes))["items"]
        return {restart["instance"] for loss in losses for restart in loss["instances"] if restart["to"] is None}

    configure("node")
    try:
        before = stranded()
        create(world, name, cpus)
        uuid = world.uuids[name]
        is_warned = world.db.rows("SELECT 1 FROM events WHERE object_id = ? AND message = ?", uuid, UNPROTECTED)
        if newly := stranded() - before - ({uuid} if is_warned else set()):
            raise Violation("a create under SURVIVE=node strands an instance", str(newly))
    finally:
        configure(None)


@step(1.5, choices.instances)
def delete(world, name):
    instance = _instance(world, name)
    accepted = delete_instance(world.ctx, instance.uuid, instance.namespace)
    world.losses.delete(instance, accepted.operation_id)


@step(4, choices.guests, one_of("start", "start", "stop", "stop", "force-stop", "reboot", "force-reboot"))
def power(world, name, action):
    instance = _instance(world, name)
    kind = OperationKind(action.removeprefix("force-"))
    change_power(world.ctx, instance.uuid, instance.namespace, kind, force=action.startswith("force-"))


@step(2, choices.instances, one_of("tag", "untag", "apart", "pin", "unpin", "protect", "unprotect", "rename"))
def update(world, name, change):
    instance = _instance(world, name)
    bodies = {
        "rename": {"name": name + RENAMED if instance.name == name else name},
        "tag": {"tags": {"noisy": ""}},
        "untag": {"tags": {"noisy": None}},
        "apart": {"affinity": {"require_without_tag": ["noisy"]}},
        "pin": {"placement": {"node": instance.node}},
        "unpin": {"placement": {"node": None}},
        "protect": {"protected": True},
        "unprotect": {"protected": False},
    }
    _placed(update_instance(world.ctx, instance.uuid, instance.namespace, InstanceUpdate(**bodies[change])))
    if change == "protect":
        world.losses.protected.add(instance.uuid)
    elif change == "unprotect":
        world.losses.protected.discard(instance.uuid)


@step(4, choices.resizes)
def resize(world, name, change):
    dimension, amount = change.split("=")
    instance = _instance(world, name)
    resources = {"licence": int(amount)} if dimension == "cpus" and instance.custom_resources else {}
    _placed(resize_instance(world.ctx, instance.uuid, {dimension: int(amount)}, resources=resources))


@step(1.5, choices.guests, choices.new_names, one_of("", "", "force"))
def fork(world, source, name, force=""):
    require(name not in world.uuids)
    instance = _instance(world, source)
    created = fork_instance(world.ctx, instance.uuid, fork_request(instance, name), force=bool(force))
    world.uuids[name] = _placed(created).uuid
    world.losses.copy(instance.uuid, created.uuid, created.operation_id)
    if force:
        world.invariants.excuse(created.uuid)


@step(5, choices.migrations)
def migrate(world, name, destination=None):
    _placed(migrate_instance(world.ctx, _instance(world, name), destination, replaces_devices=True))


@step(3, choices.guests_to_snapshot, one_of("", "stopped", "scheduled"))
def snapshot(world, name, how=""):
    """`stopped`: a stop comes first, so that a restore can follow. `scheduled`: the time of its schedule has come."""
    instance = _instance(world, name)
    if how == "stopped":
        power(world, name, "stop")
    if how != "scheduled":
        requested = take_snapshot(world.ctx, instance.uuid, instance.namespace, None)
        world.losses.copy(instance.uuid, requested.uuid, requested.operation_id)
        return
    schedule = InstanceUpdate(snapshot_every_seconds=60, snapshot_keep=1)
    _placed(update_instance(world.ctx, instance.uuid, instance.namespace, schedule))
    world.wait(60)
    snapshot_schedule.start_due(world.ctx)


def _snapshot(world: World, name: str):
    """`a.2` is the second snapshot of instance a, and `a` its latest one."""
    taken = world.invariants.contents.snapshots
    named = [uuid for uuid, snapshot in taken.items() if name in {snapshot.name, snapshot.name.partition(".")[0]}]
    found = named and disk_snapshots.get(world.db, named[-1])
    require(found)
    return found


@step(8, choices.restores, is_optional=False)
def restore(world, name, source, *disks):
    instance = _instance(world, name)
    found = _snapshot(world, source)
    accepted = _placed(restore_instance(world.ctx, instance.uuid, instance.namespace, found.name, disks=disks or None))
    world.invariants.contents.asked_for[accepted.operation_id] = found.uuid
    world.invariants.contents.named_disks[accepted.operation_id] = disks
    world.losses.restore(instance, accepted.operation_id, found, disks)


@step(0, choices.restores, one_of("root", "data", "data", "logs", "root data"))
def restore_disks(world, name, source, *disks):
    restore(world, name, source, *disks)


@step(2, choices.new_names, choices.snapshots, is_optional=False)
def create_from(world, name, source):
    require(name not in world.uuids)
    found = _snapshot(world, source)
    request = InstanceRequest(name=name, cpus=1, memory_mb=512, snapshot=found.name)
    world.uuids[name] = _placed(create_instance(world.ctx, found.namespace, request)).uuid
    world.invariants.contents.asked_for[world.uuids[name]] = found.uuid


@step(1, choices.snapshots, is_optional=False)
def delete_snapshot(world, source):
    found = _snapshot(world, source)
    catalogue.delete(world.ctx, found, by=ADMIN.by)
    world.invariants.deleted_snapshots.add(found.uuid)
    world.losses.give_up(world.invariants.written.snapshots[found.uuid])


@step(0, one_of("0", "0", "unlimited"))
def limit_snapshots(world, size_gb):
    """With a limit of 0, each open snapshot fails."""
    cluster_config.store(world.db, "SNAPSHOT_GB_MAX", size_gb)
    world.ctx.configuration.forget()


@step(0, choices.copying_jobs)
def fail_copy(world, name, job):
    disturb(world, name, job, "refusal")


@step(0.7, choices.snapshots, one_of("altered", "altered", "cut", "missing"), is_optional=False)
def damage(world, source, how):
    """The store loses a snapshot's file or a part of it. An altered file is still a valid disk of the same size."""
    found = _snapshot(world, source)
    path = DiskSnapshotStore(world.ctx.settings).folder / found.uuid / file_name(found.part_of(found.disks[-1].name))
    require(path.exists())
    content = path.read_bytes()
    if how == "altered":
        path.write_bytes(content.replace(b"snapshot", b"garbage!"))
    elif how == "cut":
        path.write_bytes(content[:-1])
    else:
        path.unlink()


# Hardware. Only a theme (`themes.py`) draws a step with the weight 0.


@step(0, choices.new_names, one_of(*hardware.REQUESTS, "dedicated"), one_of("", "", "sleepy"))
def create_with(world, name, kind, sleepy=""):
    require(name not in world.uuids)
    options = {**hardware.REQUESTS[kind], "sleep_after_idle_seconds": 1 if sleepy else 0}
    request = InstanceRequest(name=name, cpus=1, memory_mb=512, disk_gb=3, **options)
    world.uuids[name] = _placed(create_instance(world.ctx, TENANTS[0], request)).uuid


@step(0, choices.stopped_guests, one_of(*hardware.REFITS))
def refit(world, name, *changes):
    amounts = {field: int(amount) for field, amount in (change.split("=") for change in changes)}
    dedicated = amounts.pop("dedicated", None)
    options = {
        "dedicated": None if dedicated is None else bool(dedicated),
        "huge_pages_mb": amounts.pop("huge_pages_mb", None),
        "resources": {hardware.DEVICE: amounts.pop(hardware.DEVICE)} if hardware.DEVICE in amounts else {},
    }
    _placed(resize_instance(world.ctx, _instance(world, name).uuid, amounts, **options))


@step(0, choices.switched_off_nodes, one_of("smt", "no-smt", "renumbered", "fewer-pages"))
def equip(world, name, layout="smt"):
    """A host gets its first hardware, or other hardware while it is off."""
    node = _node(world, name)
    require(node.host.offer is None or not node.host.is_on)
    node.host.offer = hardware.offer_of(layout)
    if node.host.is_on:
        node.sample()
        world.ctx.snapshots.refresh()


# Data disks.


@step(0)
def pool(world, name, storage=""):
    """A new host gets the pool `bulk`."""
    node = _node(world, name)
    node.host.pools[BULK] = world.pool(name, BULK, storage)
    node.sample()
    world.ctx.snapshots.refresh()


@step(0, choices.new_names, one_of("", "", "sleepy"))
def create_with_disks(world, name, sleepy=""):
    require(name not in world.uuids)
    disks = [{"name": "data", "size_gb": 1, "pool": BULK}, {"name": "logs", "size_gb": 1}]
    options = {"data_disks": disks, "sleep_after_idle_seconds": 1 if sleepy else 0}
    request = InstanceRequest(name=name, cpus=1, memory_mb=512, disk_gb=3, **options)
    world.uuids[name] = _placed(create_instance(world.ctx, TENANTS[0], request)).uuid


@step(0, choices.guests, one_of("data", "logs", "new", "new"), one_of(DEFAULT_POOL, BULK))
def add_disk(world, name, disk, pool_name=DEFAULT_POOL):
    _placed(change_disk(world.ctx, _instance(world, name).uuid, None, AddDisk(Disk(disk, 1, pool_name))))


@step(0, choices.data_disks)
def resize_disk(world, name, disk):
    instance = _instance(world, name)
    size_gb = sum(listed.size_gb for listed in instance.data_disks if listed.name == disk) + 1
    _placed(change_disk(world.ctx, instance.uuid, None, UpdateDisk(disk, size_gb)))


@step(0, choices.data_disks)
def leave_out(world, name, disk):
    change_disk(world.ctx, _instance(world, name).uuid, None, UpdateDisk(disk, snapshot=False))


@step(0, choices.data_disks)
def remove_disk(world, name, disk):
    instance = _instance(world, name)
    accepted = change_disk(world.ctx, instance.uuid, None, RemoveDisk(disk))
    world.losses.remove_disk(instance, accepted.operation_id, disk)


@step(0, choices.removed_disks, one_of(DEFAULT_POOL, BULK))
def reuse_name(world, name, disk, pool_name):
    add_disk(world, name, disk, pool_name)


@step(0, choices.nodes_with_worker)
def lose_pool(world, name):
    """The pool `bulk` is offline on this node until `regain_storage`."""
    pools = _node(world, name).host.pools
    require(BULK in pools)
    pools[BULK].is_offline = True


@step(0, choices.guests)
def hold_disks(world, name):
    """The guest releases no disk until `release_disks`."""
    _running_guest(world, name).holds_disks = True


@step(0, choices.guests)
def release_disks(world, name):
    _running_guest(world, name).release_disks()


def _running_guest(world: World, name: str) -> Guest:
    instance = _instance(world, name)
    guest = _node(world, instance.node).host.guests.get(instance.uuid)
    require(guest and guest.state is DomainState.RUNNING)
    return guest


# Operators.


@step(0.1)
def backtest(world):
    """It reads whatever the other steps have left, answers every request, and writes nothing."""
    before = world.db.contents()
    report = compare(world.db, BacktestRequest(history_seconds=86_400), lambda _part: None)
    (current,) = report["variants"]
    assert current["placed"] + current["refused"] == report["requests"]
    assert world.db.contents() == before


@step(0.4, one_of(*TENANTS), one_of("never", "never", "60", "delete"))
def claim(world, tenant, lifetime):
    """Grant a small claim, or change the tenant's, or delete it."""
    uuid = claim_views.active(world.db, tenant)
    if lifetime == "delete":
        require(uuid)
        claims.delete(world.db, ADMIN, tenant, uuid)
        return
    lifetime = lifetime if lifetime == "never" else int(lifetime)
    if uuid:
        claims.update(world.db, ADMIN, tenant, uuid, {}, lifetime)
    else:
        claims.create(world.db, ADMIN, tenant, Amounts(1, 512, 3), lifetime, uuid=world.new_uuid(), retry_key=None)


@step(2, choices.operations_to_cancel)
def cancel(world, name):
    operation = _operation(world, name, "pending", "running")
    cancel_operation(world.ctx, operation, by=ADMIN.by)
    world.losses.cancel(operation.uuid)


@step(4, choices.failed_operations, is_optional=False)
def retry(world, name):
    operation = retry_operation(world.ctx, _operation(world, name, "failed"), by=ADMIN.by)
    if operation.kind is OperationKind.DELETE:
        world.losses.delete(instances.get(world.db, operation.instance_uuid), operation.uuid)


@step(0.5, choices.registered_nodes)
def cordon(world, name):
    drain_task.set_scheduling(world.ctx, name, Scheduling.CORDONED, ADMIN)


@step(2, choices.closed_nodes, is_optional=False)
def uncordon(world, name):
    drain_task.set_scheduling(world.ctx, name, Scheduling.ENABLED, ADMIN)


@step(1.5, choices.registered_nodes, one_of("", "ignore-pins"))
def drain(world, name, ignore_pins=""):
    drain_task.start(world.ctx, drain_task.preview(world.ctx, name, ignore_pins=bool(ignore_pins)), by=ADMIN.by)


@step(5, choices.nodes_to_evacuate, choices.evacuation_options, is_optional=False)
def evacuate(world, name, options=""):
    _evacuate(world, name, rebuild="rebuild" in options, restore="restore" in options)


@step(1.5, choices.snapshots_for_lost, is_optional=False)
def evacuate_choosing(world, name, instance_name, source):
    """The operator chooses the snapshot of one instance."""
    chosen = {_instance(world, instance_name).uuid: _snapshot(world, source).uuid}
    _evacuate(world, name, snapshots=chosen)


def _evacuate(world: World, name: str, **options) -> None:
    """The operator waits until the node has been silent for long enough."""
    node = _node(world, name)
    require(not node.host.is_on)
    world.wait(max(0, node.sampled_at + SILENT_SECONDS - world.clock()))
    planned = evacuate_task.preview(world.ctx, name, **options)
    task = evacuate_task.start(world.ctx, planned, ADMIN)
    world.losses.evacuate(planned)
    if not world.was_restored:
        world.invariants.contents.follow_dry_run(replace(planned, id=task.id), options.get("snapshots", {}))


@step(0.7, choices.guests)
def grow_disk(world, name):
    """Somebody grows the disk of a running guest with virsh."""
    instance = _instance(world, name)
    host = _node(world, instance.node).host
    guest = host.guests.get(instance.uuid)
    require(guest and guest.state is DomainState.RUNNING and not guest.adopted and instance.uuid not in host.transfers)
    host.grow_file(instance.uuid, guest.spec.disks[0], host.disk_gb(instance.uuid) + 1)
    host.write(instance.uuid, "grown")
    world.invariants.has_unguarded_disks = True


@step(1, choices.guests_with_false_size, is_optional=False)
def correct_size(world, name):
    instance = _instance(world, name)
    found = domain_audit.audit(world.ctx, instance.node).false_size(instance.uuid, None)
    domain_audit.correct_size(world.ctx, found, ADMIN.by)


@step(0.7)
def rebalance(world):
    planned = rebalance_task.preview(world.ctx, min_gain=0, by=ADMIN.by)
    require(planned.moves)
    task_steps.start(world.ctx, planned)


@step(0.3, choices.tasks, is_optional=False)
def cancel_task(world, kind):
    found = [task for task in world.running_tasks() if task["kind"] == kind]
    require(found)
    task_steps.cancel(world.ctx, found[0]["id"], by=ADMIN.by)


@step(1, choices.nodes_to_remove, is_optional=False)
def remove(world, name):
    node = _node(world, name)
    removed_node.remove(world.ctx, name, ADMIN)
    node.is_registered = False
    node.was_removed = True


@step(2, choices.dead_nodes)
def remove_lost(world, name):
    node = _node(world, name)
    require(not node.host.is_on)
    lost_node.give_up(world.ctx, name, ADMIN)
    world.losses.remove_lost(name)
    node.is_registered = False
    node.was_removed = True


@step(3, choices.removed_nodes, is_optional=False)
def register(world, name):
    """The node also gets its new token."""
    node = _node(world, name)
    require(not node.is_registered)
    body = nodes.NodeBody(name=name, backend="libvirt", custom_resources={"licence": LICENCES})
    view, _ = nodes.register(world.db, body, None, ADMIN)
    node.node_id = view.node_id
    node.is_registered = True
    if node.host.is_on:
        node.sample()


@step(0.5, choices.nodes_with_worker, choices.new_names)
def adopt(world, name, domain):
    """Somebody starts a guest with virsh, and the operator adopts it."""
    node = _node(world, name)
    require(node.worker and node.is_registered and domain not in world.uuids)
    spec = DomainSpec(uuid=world.new_uuid(), name=domain, cpus=1, memory_mb=512, disk_gb=3)
    shape = Shape(spec.cpus, spec.memory_mb)
    guest = Guest(spec=spec, live=shape, defined=shape, state=DomainState.RUNNING, stopped_by=None, owned=False)
    node.host.guests[spec.uuid] = guest
    world.invariants.excuse(spec.uuid)
    world.uuids[domain] = adopt_domain(world.ctx, name, domain, namespace=TENANTS[0]).uuid


@step(0, one_of("0", "1", "2"))
def purge(world, position):
    """The operator purges an entry of the list of leftovers, even one that is shown as in use."""
    found = leftovers.listed(world)
    require(found)
    leftovers.purge(world, found[int(position) % len(found)])


# Backups of the ledger.


@step(0, choices.before_backup)
def back_up(world):
    world.backup = world.db.sqlite.dump()


@step(0, choices.ways_to_restore)
def restore_ledger(world, by_hand=""):
    """The daemons restart on the backup. `by-hand`: the operator forgets to end the work that is open in it."""
    require(world.backup and len(world.backup["nodes"]) == len(world.nodes))
    for node in world.nodes.values():
        node.kill_worker()
    world.db.sqlite.load(world.backup)
    world.backup = None
    world.was_restored = True
    if not by_hand:
        discard_open_work(world.db, ADMIN.by)
    world.clock.sleep(RESTORE_SECONDS)
    world.start_control_plane()
    for row in world.db.rows("SELECT name, state FROM nodes"):
        node = world.nodes[row["name"]]
        node.is_registered = row["state"] != "deleted"
        node.host.meets_live_locks = True
        if node.host.is_on:
            node.start_worker()
            node.sample()


@step(0, choices.after_restore)
def rebuild_ledger(world):
    list(snapshot_rebuild.rebuild(world.db, DiskSnapshotStore(world.ctx.settings), ADMIN.by, dry_run=False))
    list(domain_audit.rebuild(world.ctx, _audit(world), ADMIN.by, dry_run=False))


def delete_domain(world, name, instance_name):
    """`fleet ctl audit-domains --delete`. Only the settling does this."""
    whole = _audit(world)
    found = whole.one(world.uuids[instance_name], name, has_domain=True)
    domain_audit.delete_domain(world.ctx, whole, found, ADMIN.by)


def _audit(world: World) -> domain_audit.Audit:
    with patch.object(domain_audit, "PARALLEL_NODES", 1):  # the ledger has one connection
        return domain_audit.audit(world.ctx)


# The reconciler.


@step(12, choices.tasks, is_optional=False)
def lead(world, kind=None):
    """The leading reconciler runs one step of each task, or of those of one kind."""
    world.ctx.snapshots.refresh()
    lease = world.reconciler.leadership.acquire()
    for task in world.running_tasks():
        if kind in {None, task["kind"]}:
            runner.advance(world.ctx, lease, task["id"])


@step(2, choices.nodes_with_worker, one_of("", "", "", "failing", "deposed"))
def freeze(world, name, trouble=""):
    """The node's daemons hang while its guests run, until `AUTO_EVACUATE` has had its turn."""
    node = _node(world, name)
    node.kill_worker()
    node.is_frozen = True
    try:
        fencing_turn(world, trouble)
    finally:
        node.is_frozen = False


DUTIES = {
    "missing": lambda world: world.reconciler.mark_missing(),
    "returned": lambda world: fencing.restore_returned(world.ctx),
    "stranded": lambda world: removed_node.end_stranded(world.ctx),
    "stalled": lambda world: task_steps.withdraw_stalled_after_end(world.ctx),
    "waiting": lambda world: world.wait_queue.advance(),
    "store": lambda world: catalogue.tidy(world.ctx),
    "counters": lambda world: world.reconciler.run_pass("interval"),
}


@step(1.5, choices.duties, is_optional=False)
def reconcile(world, duty):
    DUTIES[duty](world)


@step(3, choices.pauses, is_optional=False)
def wait(world, seconds):
    """Time passes, and the sweeper runs. Live nodes renew their leases and send samples."""
    world.wait(float(seconds))
    world.reconciler.sweep()
    world.ctx.snapshots.refresh()


# Nodes.


@step(0, is_optional=False)
def node(world, name, cpus="3", storage=""):
    """A new node joins."""
    require(name not in world.nodes)
    world.add_node(name, int(cpus), storage).start_worker()
    register(world, name)
    run(world, name, "watcher")


@step(
    40, choices.jobs, one_of("", "", "", "effect", "effect", "effect", "effect", "1", "2", "3", "5"), is_optional=False
)
def run(world, name, job, until=""):
    """A job runs to its end, or until it is about to make the call `until`.

    `until` may also be a number of calls, or `effect`: until the hypervisor has done something.
    """
    process = _node(world, name).process(job)
    require(process)
    made = [process.next_call] if process.next_call else []

    def stops_before(call):
        has_effect = made and made[-1].removeprefix("hypervisor.") in {*CHANGING, *POLLS}
        if until in {call, str(len(made))} or (until == "effect" and has_effect):
            return True
        made.append(call)
        return False

    world.advance(process, stops_before if until else None)
    if process.has_ended:
        return f"run {name} {job}"
    return None if process.next_call in made else f"run {name} {job} {process.next_call}"


@step(
    1.5,
    choices.nodes_with_worker,
    one_of(*ROUNDS, "watcher", "comparison", "idleness"),
    one_of("", "", "2", "3", "4"),
    is_optional=False,
)
def begin(world, name, job, until=""):
    """A periodic round of the node begins."""
    return run(world, name, job, until)


@step(4, choices.jobs, one_of(*CALL_TROUBLES, *HYPERVISOR_TROUBLES, "lost-reply", "refusal"))
def disturb(world, name, job, trouble):
    """A job runs until one of its calls has met the trouble."""
    process = _node(world, name).process(job)
    require(process)
    process.trouble = trouble
    world.advance(process, lambda _call: not process.trouble)


@step(3, choices.transfers, is_optional=False)
def transfer(world, name, instance):
    """libvirt takes a migration one phase further, whatever the worker does."""
    host = _node(world, name).host
    require(world.uuids.get(instance) in host.transfers)
    host.advance_transfer(world.uuids[instance])


@step(0.7, choices.guests)
def shut_down(world, name):
    """The guest powers itself off."""
    uuid = _instance(world, name).uuid
    for node in world.nodes.values():
        if uuid in node.host.guests and node.host.guests[uuid].state is DomainState.RUNNING:
            node.host.halt(uuid, StopCause.GUEST)


@step(1.5, choices.guests, one_of("pause", "pause", "crash", "panic"))
def halt(world, name, how):
    """An operator suspends the guest with virsh, its process dies, or its kernel panics."""
    uuid = _instance(world, name).uuid
    hosts = [node.host for node in world.nodes.values() if uuid in node.host.guests]
    require(not any(uuid in host.transfers for host in hosts))
    running = [host for host in hosts if host.guests[uuid].state is DomainState.RUNNING]
    require(running)
    guest = running[0].guests[uuid]
    if how == "crash":
        running[0].halt(uuid, StopCause.CRASHED)
    elif how == "panic":
        require(not guest.adopted)
        guest.state = DomainState.CRASHED
    else:
        guest.state = DomainState.PAUSED
        guest.paused_by = PauseReason.USER
        world.paused_by_operator.add(uuid)


@step(1, choices.instances, one_of("on-failure", "on-failure", "no"))
def restart_policy(world, name, policy):
    instance = _instance(world, name)
    _placed(update_instance(world.ctx, instance.uuid, instance.namespace, InstanceUpdate(restart=policy)))


@step(2, choices.working_nodes)
def kill_worker(world, name):
    _node(world, name).kill_worker()


@step(8, choices.nodes_without_worker, is_optional=False)
def start_worker(world, name):
    node = _node(world, name)
    require(node.host.is_on and not node.worker)
    node.start_worker()


@step(1, choices.nodes_with_worker)
def lose_storage(world, name):
    """The node's probe finds its storage offline. The calls that are under way still end."""
    _node(world, name).is_storage_offline = True


@step(3, choices.nodes_without_storage, is_optional=False)
def regain_storage(world, name):
    node = _node(world, name)
    node.is_storage_offline = False
    for pool in node.host.pools.values():
        pool.is_offline = False


@step(6, choices.nodes_to_switch_off, one_of("", "", "", "200"))
def power_off(world, name, lease_seconds=LEASE_SECONDS):
    """A shared storage keeps the node's locks for that long."""
    node = _node(world, name)
    node.kill_worker()
    node.host.power_off(int(lease_seconds))


@step(2, choices.switched_off_nodes, one_of("", "", "unheard"), is_optional=False)
def power_on(world, name, unheard=""):
    """`unheard`: its worker starts before its first sample arrives."""
    node = _node(world, name)
    require(not node.host.is_on)
    node.host.power_on()
    node.start_worker()
    if not unheard:
        node.sample()

"""Operators' commands."""

from dataclasses import replace

from fleet.ledger.claims import claim_views
from fleet.ledger.records import instances
from fleet.model.access.actor import FLEET
from fleet.model.capacity.resources import Amounts
from fleet.model.domains.domain import DomainState
from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.lifecycle import OperationKind
from fleet.model.nodes.node import Scheduling
from fleet.model.scheduling.backtest import BacktestRequest
from fleet.services.access import claims
from fleet.services.audit import domain_audit, domain_repairs
from fleet.services.audit.adopt import adopt as adopt_domain
from fleet.services.backtest.comparison import compare
from fleet.services.inventory import nodes
from fleet.services.operations.engine.cancel import cancel as cancel_operation
from fleet.services.operations.engine.retry import retry as retry_operation
from fleet.services.operations.moves import finish_migration
from fleet.services.recovery import lost_node, removed_node
from fleet.services.tasks import drain as drain_task
from fleet.services.tasks import evacuate as evacuate_task
from fleet.services.tasks import rebalance as rebalance_task
from fleet.services.tasks import steps as task_steps
from tests.overlap import choices, leftovers
from tests.overlap.choices import one_of
from tests.overlap.guests import Guest, Shape
from tests.overlap.ledger import TENANTS
from tests.overlap.steps.base import ADMIN, instance_named, node_named, operation_named, require, snapshot_named, step
from tests.overlap.world import World

SILENT_SECONDS = 121  # after this time without a sample, a node may be evacuated
LICENCES = 100  # of each node; so many that the vCPUs decide where an instance fits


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
    operation = operation_named(world, name, "pending", "running")
    cancel_operation(world.ctx, operation, by=ADMIN.by)
    world.losses.cancel(operation.uuid)


@step(0, choices.open_migrations)
def finish(world, name):
    finish_migration.finish(world.ctx, operation_named(world, name, "pending", "running"), 30, by=ADMIN.by)


@step(4, choices.failed_operations, is_optional=False)
def retry(world, name):
    operation = retry_operation(world.ctx, operation_named(world, name, "failed"), by=ADMIN.by)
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
    _evacuate(world, name, rebuild="rebuild" in options, restore="restore" in options, roll_back="roll_back" in options)


@step(1.5, choices.snapshots_for_lost, is_optional=False)
def evacuate_choosing(world, name, instance_name, source):
    """The operator chooses the snapshot of one instance."""
    chosen = {instance_named(world, instance_name).uuid: snapshot_named(world, source).uuid}
    _evacuate(world, name, snapshots=chosen)


def _evacuate(world: World, name: str, **options) -> None:
    """The operator waits until the node has been silent for long enough."""
    node = node_named(world, name)
    require(not node.host.is_on)
    world.wait(max(0, node.sampled_at + SILENT_SECONDS - world.clock()))
    planned = evacuate_task.preview(world.ctx, name, **options)
    task = evacuate_task.start(world.ctx, planned, ADMIN)
    world.losses.evacuate(planned)
    node.is_registered = True  # a removed node is listed again, and gets its token when it is switched on
    if not world.was_restored:
        world.invariants.contents.follow_dry_run(replace(planned, id=task.id), options.get("snapshots", {}))


@step(0.7, choices.guests)
def grow_disk(world, name):
    """Somebody grows the disk of a running guest with virsh."""
    instance = instance_named(world, name)
    host = node_named(world, instance.node).host
    guest = host.guests.get(instance.uuid)
    require(guest and guest.state is DomainState.RUNNING and not guest.adopted and instance.uuid not in host.transfers)
    host.grow_file(instance.uuid, guest.spec.disks[0], host.disk_gb(instance.uuid) + 1)
    host.write(instance.uuid, "grown")
    world.invariants.has_unguarded_disks = True


@step(1, choices.guests_with_false_size, is_optional=False)
def correct_size(world, name):
    instance = instance_named(world, name)
    found = domain_audit.audit(world.ctx, instance.node).false_size(instance.uuid, None)
    domain_repairs.correct_size(world.ctx, found, ADMIN.by)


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
    node = node_named(world, name)
    removed_node.remove(world.ctx, name, ADMIN)
    node.is_registered = False
    node.was_removed = True


@step(2, choices.dead_nodes)
def remove_lost(world, name):
    node = node_named(world, name)
    require(not node.host.is_on)
    lost_node.give_up(world.ctx, name, ADMIN)
    world.losses.remove_lost(name)
    node.is_registered = False
    node.was_removed = True


@step(3, choices.removed_nodes, is_optional=False)
def register(world, name):
    """The node also gets its new token."""
    node = node_named(world, name)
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
    node = node_named(world, name)
    require(node.worker and node.is_registered and domain not in world.uuids)
    spec = DomainSpec(uuid=world.new_uuid(), name=domain, cpus=1, memory_mb=512, disk_gb=3)
    shape = Shape(spec.cpus, spec.memory_mb)
    guest = Guest(spec=spec, live=shape, defined=shape, state=DomainState.RUNNING, stopped_by=None, owned=False)
    node.host.guests[spec.uuid] = guest
    world.invariants.excuse(spec.uuid)
    world.uuids[domain] = adopt_domain(world.ctx, name, domain, namespace=TENANTS[0], by=FLEET).uuid


@step(0, one_of("0", "1", "2"))
def purge(world, position):
    """The operator purges an entry of the list of leftovers, even one that is shown as in use."""
    found = leftovers.listed(world)
    require(found)
    leftovers.purge(world, found[int(position) % len(found)])

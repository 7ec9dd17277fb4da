"""Users' commands for instances."""

from fleet.ledger.records.control_plane import cluster_config
from fleet.model.access.actor import FLEET
from fleet.model.access.permissions import Permission
from fleet.model.instances.update import InstanceUpdate
from fleet.model.lifecycle import OperationKind
from fleet.model.request import InstanceRequest
from fleet.services.operations.changes.resize_requests import resize_instance
from fleet.services.operations.changes.update import update_instance
from fleet.services.operations.creation.create import create_instance
from fleet.services.operations.creation.fork import fork as fork_instance
from fleet.services.operations.creation.fork import fork_request
from fleet.services.operations.deletion.delete import delete_instance
from fleet.services.operations.moves.migration_requests import migrate_instance
from fleet.services.operations.power.power import change_power
from fleet.services.scheduling.survival_proof import UNPROTECTED
from fleet.services.tasks import loss_report
from tests.overlap import choices, neighbours
from tests.overlap.choices import one_of
from tests.overlap.ledger import TENANTS
from tests.overlap.steps.base import instance_named, placed, require, step
from tests.overlap.violation import Violation
from tests.overlap.world import RENAMED

LICENSED_TENANT = TENANTS[1]  # its creates and resizes ask for a licence with each vCPU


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
    world.uuids[name] = placed(create_instance(world.ctx, tenant, request, by=FLEET)).uuid


@step(3, choices.new_names, one_of(*neighbours.KINDS))
def neighbour(world, name, kind):
    """Create an instance that has a tag, avoids that tag, or both."""
    require(name not in world.uuids)
    request = InstanceRequest(name=name, cpus=1, memory_mb=512, disk_gb=3, **neighbours.KINDS[kind])
    world.uuids[name] = placed(create_instance(world.ctx, TENANTS[0], request, by=FLEET)).uuid


@step(1, choices.new_names, one_of("1", "1", "2"))
def create_surviving(world, name, cpus):
    """A create under `SURVIVE=node`. The key is set only for this step, because these few vCPUs would admit little."""

    def configure(value):
        cluster_config.store(world.db, "SURVIVE", value, by=FLEET)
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
    instance = instance_named(world, name)
    accepted = delete_instance(world.ctx, instance.uuid, instance.namespace, by=FLEET)
    world.losses.delete(instance, accepted.operation_id)


@step(4, choices.guests, one_of("start", "start", "stop", "stop", "force-stop", "reboot", "force-reboot"))
def power(world, name, action):
    instance = instance_named(world, name)
    kind = OperationKind(action.removeprefix("force-"))
    change_power(world.ctx, instance.uuid, instance.namespace, kind, force=action.startswith("force-"), by=FLEET)


@step(2, choices.instances, one_of("tag", "untag", "apart", "pin", "unpin", "protect", "unprotect", "rename"))
def update(world, name, change):
    instance = instance_named(world, name)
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
    wanted = InstanceUpdate(**bodies[change])
    placed(update_instance(world.ctx, instance.uuid, instance.namespace, wanted, permissions=set(Permission), by=FLEET))
    if change == "protect":
        world.losses.protected.add(instance.uuid)
    elif change == "unprotect":
        world.losses.protected.discard(instance.uuid)


@step(4, choices.resizes)
def resize(world, name, change):
    dimension, amount = change.split("=")
    instance = instance_named(world, name)
    resources = {"licence": int(amount)} if dimension == "cpus" and instance.custom_resources else {}
    placed(resize_instance(world.ctx, instance.uuid, {dimension: int(amount)}, resources=resources, by=FLEET))


@step(1.5, choices.guests, choices.new_names, one_of("", "", "force"))
def fork(world, source, name, force=""):
    require(name not in world.uuids)
    instance = instance_named(world, source)
    created = fork_instance(world.ctx, instance.uuid, fork_request(instance, name), force=bool(force), by=FLEET)
    world.uuids[name] = placed(created).uuid
    world.losses.copy(instance.uuid, created.uuid, created.operation_id)
    if force:
        world.invariants.excuse(created.uuid)


@step(5, choices.migrations)
def migrate(world, name, destination=None):
    placed(migrate_instance(world.ctx, instance_named(world, name), destination, replaces_devices=True, by=FLEET))


@step(0, choices.guests, one_of("lan", "dmz", "lan,dmz", "dmz,lan"))
def networks(world, name, names):
    instance = instance_named(world, name)
    placed(
        update_instance(
            world.ctx, instance.uuid, instance.namespace, InstanceUpdate(networks=names.split(",")), by=FLEET
        )
    )

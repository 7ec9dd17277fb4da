"""Taking, restoring and losing snapshots."""

from dataclasses import replace

from fleet.disk_stream.sums import BLOCK_BYTES
from fleet.ledger.records.control_plane import cluster_config
from fleet.model.access.actor import FLEET
from fleet.model.instances.update import InstanceUpdate
from fleet.model.request import InstanceRequest
from fleet.services.disk_snapshots import catalogue, verification
from fleet.services.disk_snapshots.store import DiskSnapshotStore
from fleet.services.disk_snapshots.verifier import Verifier
from fleet.services.operations.changes.update import update_instance
from fleet.services.operations.creation import recreate as recreating
from fleet.services.operations.creation.create import create_instance
from fleet.services.operations.snapshots import snapshot_schedule
from fleet.services.operations.snapshots.restore import restore_instance
from fleet.services.operations.snapshots.snapshot import take_snapshot
from tests.overlap import choices
from tests.overlap.choices import one_of
from tests.overlap.steps.base import ADMIN, instance_named, placed, require, snapshot_named, step
from tests.overlap.steps.instances import power
from tests.overlap.steps.nodes import disturb


@step(3, choices.guests_to_snapshot, one_of("", "stopped", "scheduled"))
def snapshot(world, name, how=""):
    """`stopped`: a stop comes first, so that a restore can follow. `scheduled`: the time of its schedule has come."""
    instance = instance_named(world, name)
    if how == "stopped":
        power(world, name, "stop")
    if how != "scheduled":
        requested = take_snapshot(world.ctx, instance.uuid, instance.namespace, None, by=FLEET)
        world.losses.copy(instance.uuid, requested.uuid, requested.operation_id)
        return
    schedule = InstanceUpdate(snapshot_every_seconds=60, snapshot_keep=1)
    placed(update_instance(world.ctx, instance.uuid, instance.namespace, schedule, by=FLEET))
    world.wait(60)
    snapshot_schedule.start_due(world.ctx)


@step(8, choices.restores, is_optional=False)
def restore(world, name, source, *disks):
    instance = instance_named(world, name)
    found = snapshot_named(world, source)
    accepted = placed(
        restore_instance(world.ctx, instance.uuid, instance.namespace, found.name, disks=disks or None, by=FLEET)
    )
    world.invariants.contents.asked_for[accepted.operation_id] = found.uuid
    world.invariants.contents.named_disks[accepted.operation_id] = disks
    world.losses.restore(instance, accepted.operation_id, found, disks)


@step(0, choices.restores, one_of("root", "data", "data", "logs", "root data"))
def restore_disks(world, name, source, *disks):
    restore(world, name, source, *disks)


@step(2, choices.new_names, choices.snapshots, is_optional=False)
def create_from(world, name, source):
    require(name not in world.uuids)
    found = snapshot_named(world, source)
    request = InstanceRequest(name=name, cpus=1, memory_mb=512, snapshot=found.name)
    world.uuids[name] = placed(create_instance(world.ctx, found.namespace, request, by=FLEET)).uuid
    world.invariants.contents.asked_for[world.uuids[name]] = found.uuid


@step(0, choices.new_names, choices.snapshots)
def recreate(world, name, source):
    """The steps find an instance by its name, so it gets a new one. No name then stands in the way of a twin."""
    require(name not in world.uuids)
    found = snapshot_named(world, source)
    world.uuids[name] = placed(
        recreating.recreate(world.ctx, found, name=name, may_name_addresses=True, by=FLEET)
    ).created.uuid
    world.invariants.contents.asked_for[world.uuids[name]] = found.uuid


@step(1, choices.snapshots, is_optional=False)
def delete_snapshot(world, source):
    found = snapshot_named(world, source)
    catalogue.delete(world.ctx, found, by=ADMIN.by)
    world.invariants.deleted_snapshots.add(found.uuid)
    world.losses.give_up(world.invariants.written.snapshots[found.uuid])


@step(0, one_of("0", "0", "unlimited"))
def limit_snapshots(world, size_gb):
    """With a limit of 0, each open snapshot fails."""
    cluster_config.store(world.db, "SNAPSHOT_GB_MAX", size_gb, by=FLEET)
    world.ctx.configuration.forget()


@step(0, choices.snapshots, is_optional=False)
def verify_snapshot(world, source):
    verification.request(world.ctx, snapshot_named(world, source), is_admin=True, by=FLEET)
    Verifier(replace(world.ctx, sleep=lambda _seconds: None)).work_off()


@step(0, choices.copying_jobs)
def fail_copy(world, name, job):
    disturb(world, name, job, "refusal")


@step(0.7, choices.snapshots, one_of("altered", "altered", "cut", "missing"), is_optional=False)
def damage(world, source, how):
    """The store loses a snapshot's file or a part of it. An altered file keeps its size and its tables."""
    found = snapshot_named(world, source)
    path = (
        DiskSnapshotStore(world.ctx.settings).folder / found.uuid / found.file_name(found.part_of(found.disks[-1].name))
    )
    require(path.exists())
    world.invariants.damaged_files.add(path)
    content = path.read_bytes()
    if how == "altered":
        path.write_bytes(content[:BLOCK_BYTES] + b"garbage!" + content[BLOCK_BYTES + 8 :])
    elif how == "cut":
        path.write_bytes(content[:-1])
    else:
        path.unlink()

"""The end of a run: every node that was not removed returns, all work ends, and the ledger must match the hosts."""

import json
from contextlib import suppress
from dataclasses import replace

from fleet.ledger.capacity.charges import of_instance
from fleet.ledger.networks.interface_changes import HELD
from fleet.ledger.records import images, instances
from fleet.ledger.records.history import decisions
from fleet.model.capacity.supply import totals_of
from fleet.model.custom_resources import amounts_of
from fleet.model.disks import DEFAULT_POOL
from fleet.model.domains.domain import DomainState
from fleet.model.errors import Conflict, FleetError
from fleet.model.hardware.hardware import Assignment
from fleet.model.instances.sizes import GuestSizes
from fleet.model.lifecycle import POWERED, InstanceState
from fleet.model.networks.interfaces import interfaces_of
from fleet.model.operations.operation import FORCED
from fleet.placement.formats.record import decode_decision
from fleet.services.disk_snapshots import catalogue
from fleet.services.disk_snapshots.store import DiskSnapshotStore
from fleet.services.disk_snapshots.verifier import Verifier
from fleet.services.explaining.decisions import difference, replay
from fleet.services.operations.boot.missing_cdroms import MISSING
from fleet.services.operations.engine.definition import record_of
from fleet.services.operations.engine.guest_facts import has_own_disk
from fleet.services.revival.revival import Outcome
from tests.overlap import choices, leftovers
from tests.overlap.hosts import LOCKED
from tests.overlap.steps.backups import adopt_domain, delete_domain, rebuild_ledger
from tests.overlap.steps.base import Impossible, instance_named
from tests.overlap.steps.instances import delete, update
from tests.overlap.steps.nodes import power_on, regain_storage, run, start_worker, transfer
from tests.overlap.steps.operators import correct_size
from tests.overlap.steps.reconciler import lead, reconcile, wait
from tests.overlap.steps.revivals import revive
from tests.overlap.violation import Violation
from tests.overlap.world import World

# Between the rounds. The long ones outlast every back-off and deadline.
PAUSES_SECONDS = (3, 20, 3, 70, 3, 3, 70, 310, 3, 700, 3, 3, 8000, 3, 70, 3, 30_000, 3, 70, 310, 3, 3, 3)
WAY_OUT_PAUSES_SECONDS = (0, 6, 20, 6, 70, 6, 70, 6, 6)  # past leases and back-offs, but not the deadlines
REVIVAL_ROUNDS = 6  # each may find one more snapshot damaged
NO_WAY_OUT = "a forced stop or a cancel waits for an offline storage"
POOL_SIZE = """SELECT limit_disk_gb AS size_gb FROM scheduler_node_capacity WHERE node_id = ?1 AND ?2 = 'default'
    UNION ALL SELECT total FROM node_resources WHERE node_id = ?1 AND name = 'pool/' || ?2"""
COUNTERS = {
    "scheduler_node_capacity": ("used_", "pending_", "sleepy_"),
    "node_resources": ("used",),
    "storages": ("used_", "pending_"),
    "cluster_capacity": ("unclaimed_used_", "overage_"),
    "namespace_claims": ("used_",),
}


def settle_and_check(world: World) -> dict[str, str]:
    """Return how each instance had settled before it was deleted, such as `running on n1`."""
    for name, node in world.nodes.items():
        if node.is_registered and not node.host.is_on:
            power_on(world, name)
        elif node.is_registered and not node.worker:
            start_worker(world, name)
    _check_ways_out(world)
    for name, node in world.nodes.items():
        regain_storage(world, name)
        if node.is_registered:
            node.sample()
    settle(world)
    if world.has_only_lost_guests:
        _check_revivals(world)
    if world.was_restored and choices.registered_nodes(world):
        rebuild_ledger(world)
        settle(world)
    _correct_oversized_disks(world)
    settled = [instances.get(world.db, row["uuid"]) for row in world.instances()]
    if world.was_restored:  # the other checks need the history that the ledger has lost
        _delete_everything(world)
    else:
        _check_and_delete(world, settled)
    leftovers.check_all_are_listed(world)
    return {instance.name: f"{instance.shown_state} on {instance.node}" for instance in settled}


def _check_revivals(world: World) -> None:
    """Without a repair of the ledger, each guest is back or awaits the operator, and the ledger shows it as it is."""
    for _ in range(REVIVAL_ROUNDS):
        Verifier(replace(world.ctx, sleep=lambda _seconds: None)).work_off()
        unfinished = [revival for revival in revive(world) if revival.state is not Outcome.BLOCKED]
        if not unfinished or not choices.registered_nodes(world):
            break
        settle(world)
    else:
        raise Violation("a guest does not come back", str(unfinished))
    for row in world.instances():
        instance = instances.get(world.db, row["uuid"])
        if instance.state in POWERED:
            _check_domain_and_charge(world, instance)


def _check_domain_and_charge(world: World, instance) -> None:
    shown = f"{instance.name} is {instance.shown_state} on {instance.node}"
    node = world.nodes[instance.node]
    guest = node.host.guests.get(instance.uuid)
    if guest is None:
        raise Violation("an instance has no domain", shown)
    if guest.is_active == instance.is_off:
        raise Violation("a state differs from the domain", f"{shown}, but its domain is {guest.state}")
    if [charge.node_id for charge in of_instance(world.db, instance.uuid)] != [node.node_id]:
        raise Violation("an instance is not charged on its node", shown)
    if instance.disk_move or any(node.host.file(instance.uuid, disk) is None for disk in instance.disks):
        raise Violation("a disk is not where the ledger lists it", shown)


def _correct_oversized_disks(world: World) -> None:
    """fleet only reports a disk that was grown by hand beyond its whole pool. The operator must confirm that size."""
    for name in choices.guests_with_false_size(world):
        instance = instance_named(world, name)
        real_gb = world.nodes[instance.node].host.disk_gb(instance.uuid)
        for pool in world.db.rows(POOL_SIZE, instance.node_id, instance.pool):
            if real_gb > pool["size_gb"]:
                correct_size(world, name)
                settle(world)


def _check_and_delete(world: World, settled) -> None:
    for instance in settled:
        _check_instance(world, instance)
    world.invariants.sizes.check_events()
    _check_locked_restarts(world)
    _check_rebalances(world)
    _check_store(world)
    _check_domains(world)
    _check_replays_with_mix(world)
    _delete_everything(world)
    world.invariants.data_disks.check_nothing_is_left()
    _check_domains(world)


def _check_ways_out(world: World) -> None:
    """A forced stop and a cancelled operation end while the storages are still offline."""
    if not choices.nodes_without_storage(world):
        return
    for seconds in WAY_OUT_PAUSES_SECONDS:
        waiting = [
            f"{row['name']} ({row['error']})"
            for row in world.operations("pending", "running")
            if row["cancel_requested_at"] or (row["kind"], row["step"]) == ("stop", FORCED)
        ]
        if not waiting:
            return
        wait(world, seconds)
        reconcile(world, "stranded")
        _finish_jobs(world)
    raise Violation(NO_WAY_OUT, ", ".join(waiting))


def settle(world: World) -> None:
    """Run all daemons without any trouble, until nothing is open and a round changes nothing."""
    for seconds in PAUSES_SECONDS:
        _finish_jobs(world)
        before = _summary(world)
        for name, node in world.nodes.items():
            if node.is_registered:
                run(world, name, "watcher")
                run(world, name, "comparison")
        world.reconciler.sweep()
        for duty in ("survey", "missing", "returned", "stranded", "stalled", "waiting"):
            reconcile(world, duty)
        if world.running_tasks():
            lead(world)
        world.end_step()
        if not _open_work(world) and _summary(world) == before:
            return
        _finish_jobs(world)
        _unblock_repairs(world)
        if _open_work(world):
            wait(world, seconds)
    raise Violation("work stays open", ", ".join(_open_work(world)) or "the ledger keeps changing")


def _unblock_repairs(world: World) -> None:
    """A domain that has lost its clean-up makes the safeguard refuse a repair. Do what the refusal advises."""
    left_alone = _left_alone(world)
    for row in world.instances():
        for name, node in world.nodes.items():
            lacks_clean_up = node.was_removed or (row["uuid"], node.node_id) in left_alone
            is_stray = node.node_id != row["node_id"] and lacks_clean_up
            if is_stray and node.is_registered and row["uuid"] in node.host.guests and _lacks_disk(world, row):
                with suppress(FleetError):  # the instance is busy, so the next round tries again
                    delete_domain(world, name, row["name"])


def _left_alone(world: World) -> set[tuple[str, int]]:
    """The instance and the node of each clean-up that the operator has cancelled."""
    statement = "SELECT instance_uuid, node_id FROM operations WHERE kind = 'clean' AND cancel_requested_at"
    return set(map(tuple, world.db.rows(statement)))


def _check_replays_with_mix(world: World) -> None:
    for found in world.db.rows("SELECT id FROM decisions WHERE mix IS NOT NULL"):
        row = decisions.get(world.db, found["id"])
        if differs := difference(decode_decision(row.record), replay(world.db, row)):
            raise Violation("a decision does not replay", differs)


def _finish_jobs(world: World) -> None:
    for _ in range(50):
        for name, instance in map(str.split, choices.transfers(world)):
            transfer(world, name, instance)
        jobs = choices.jobs(world)
        if not jobs:
            return
        for job in jobs:
            with suppress(Impossible):
                run(world, *job.split())
            world.end_step()
    raise Violation("operations keep waking each other", ", ".join(choices.jobs(world)))


def _summary(world: World) -> list[tuple]:
    rows = world.db.rows("SELECT uuid, updated_at FROM instances UNION ALL SELECT state, domain_differences FROM nodes")
    return list(map(tuple, rows))


def _open_work(world: World) -> list[str]:
    operations = [
        f"{row['name']} on {world.node_with(row['node_id']).name} ({row['error']})"
        for row in world.operations("pending", "running")
    ]
    waiting = [f"{row['name']} waits" for row in world.instances() if row["state"] == "pending"]
    waiting += [f"{row['name']} needs a repair" for row in world.instances() if _lacks_disk(world, row)]
    ending = world.db.rows("SELECT name FROM instances WHERE state IN ('running', 'stopped') AND rescue ->> 'is_over'")
    waiting += [f"{row['name']} has the disk of a rescue" for row in ending]
    return [*operations, *waiting, *(f"{task['kind']} task" for task in world.running_tasks())]


def _lacks_disk(world: World, instance) -> bool:
    if instance["state"] not in {"running", "stopped"}:
        return False
    guest = world.node_with(instance["node_id"]).host.guests.get(instance["uuid"])
    is_detached = guest and guest.state is DomainState.RUNNING and guest.detached and guest.has_free_port
    return bool(is_detached or json.loads(instance["unconfirmed_disks"] or "[]"))


def _check_rescue(world: World, instance, host, shown: str) -> None:
    guest = host.guests[instance.uuid]
    has_rescue_disk = not guest.adopted and host.root_pool(instance.uuid).folders[instance.uuid].has_rescue_disk
    if has_rescue_disk and instance.rescue is None:  # a disk that could not be removed is given up
        failed = world.db.rows("SELECT instance_uuid FROM operations WHERE kind = 'end_rescue' AND state = 'failed'")
        has_rescue_disk = instance.uuid not in {row["instance_uuid"] for row in failed}
    if not guest.is_in_rescue == has_rescue_disk == (instance.rescue is not None):
        raise Violation("a rescue differs from the domain", f"{shown}: {instance.rescue}, disk: {has_rescue_disk}")


def _check_cdroms(world: World, instance, guest, shown: str) -> None:
    in_drives = images.in_drives(world.db, instance.uuid)
    held = [cdrom.name if cdrom and images.get(world.db, cdrom.name) == cdrom else "" for cdrom in in_drives]
    if held != list(instance.cdroms):
        raise Violation("an ISO in a drive is not held", f"{shown}: {instance.cdroms}, held: {held}")
    if not guest.is_active or guest.cdroms is None or list(guest.cdroms) == held:
        return
    # Its next boot corrects the drive.
    unreported = world.db.rows("SELECT instance_uuid FROM operations WHERE kind = 'change_disc' AND state <> 'done'")
    given_up = world.db.rows(f"SELECT object_id AS instance_uuid FROM events WHERE message = '{MISSING}'")
    if instance.uuid not in {row["instance_uuid"] for row in (*unreported, *given_up)}:
        raise Violation("a CD-ROM differs from the domain", f"{shown}: {instance.cdroms}, domain: {guest.cdroms}")


def _check_instance(world: World, instance) -> None:
    shown = f"{instance.name} is {instance.shown_state} on {instance.node} ({instance.error})"
    charges = of_instance(world.db, instance.uuid)
    node = world.nodes.get(instance.node)
    guest = node.host.guests.get(instance.uuid) if node and node.is_registered else None
    needed = world.invariants.needed.get(instance.uuid)
    if guest is None:
        if charges or instance.state not in {InstanceState.ERROR, InstanceState.LOST}:
            raise Violation("an instance has no domain", f"{shown}, with {len(charges)} charges")
        if needed is not None and not _was_given_up(world, instance):
            raise Violation("a guest has vanished", shown)
        return
    actual = {DomainState.RUNNING: "running", DomainState.SHUT_OFF: "sleeping" if guest.is_saved else "stopped"}
    if guest.describe().paused_by:
        actual[DomainState.PAUSED] = "paused"
    if instance.shown_state == "paused" and instance.uuid not in world.paused_by_operator:
        raise Violation("fleet shows a pause of its own", shown)
    if instance.shown_state != actual.get(guest.state):
        raise Violation("a state differs from the domain", f"{shown}, but its domain is {guest.state}")
    if guest.spec.record != record_of(instance):
        raise Violation("a domain lacks an update", f"{shown}: {guest.spec.record}")
    _check_interfaces(world, instance, guest, shown)
    _check_cdroms(world, instance, guest, shown)
    sizes = node.host.sizes(instance.uuid)
    if instance.has_cores_or_pages and instance.is_off:  # its start gives it the size of its charge
        size = instance.size._replace(disk_gb=sizes.current.disk_gb)
        sizes = GuestSizes(size, size)
    data_gb = sum(disk.size_gb for disk in guest.spec.data_disks if disk.pool == guest.spec.pool)
    _check_rescue(world, instance, node.host, shown)
    if instance.rescue is not None:
        data_gb += instance.rescue.disk_gb
    charged = [
        (charge.node_id, charge.size.cpus, charge.size.memory_mb, _gb_in(charge, guest.spec.pool) - data_gb)
        for charge in charges
    ]
    if instance.sizes != sizes or instance.size != sizes.charged or charged != [(node.node_id, *sizes.charged)]:
        raise Violation("a size differs from the domain", f"{shown}: {instance.sizes}, {charged}; it has {sizes}")
    if guest.is_active and guest.used_hardware != Assignment.of(charges[0].holdings):
        raise Violation("a guest has other hardware than its charge", f"{shown}: {guest.used_hardware}")
    held = amounts_of(charges[0].holdings)
    if held != instance.custom_resources:
        raise Violation("a charge differs from the request", f"{shown}: it holds {held} of {instance.custom_resources}")
    if not guest.adopted and instance.uuid not in node.host.folders:
        raise Violation("a guest has lost its home", shown)
    if (
        not guest.adopted
        and has_own_disk(instance) != node.host.root_pool(instance.uuid).folders[instance.uuid].own_disk
    ):
        raise Violation("the ledger has the wrong kind of disk", f"{shown}: {instance.guest}")
    is_outdated = needed is not None and node.host.history(instance.uuid) != needed
    if is_outdated and not world.invariants.newest_disk_was_given_up(instance.uuid):
        raise Violation("a guest has an outdated disk", shown)


def _was_given_up(world: World, instance) -> bool:
    """The operator has removed a node with the guest."""
    holders = [node for node in world.nodes.values() if instance.uuid in node.host.guests]
    if any(node.was_removed for node in holders):
        return True
    return world.nodes[instance.node].was_removed and not holders


def _check_locked_restarts(world: World) -> None:
    if world.db.rows("SELECT 1 FROM operations WHERE kind = 'evacuate' AND state = 'failed' AND error = ?", LOCKED):
        raise Violation("a restart did not wait for a lock", LOCKED)


def _check_rebalances(world: World) -> None:
    """Only a migration that failed, or the deadline, may fail a run. No run migrates an instance twice."""
    for task in world.db.rows("SELECT * FROM tasks WHERE kind = 'rebalance'"):
        begun = world.db.rows("SELECT * FROM task_moves WHERE task_id = ? AND operation_id IS NOT NULL", task["id"])
        names = [move["name"] for move in begun]
        if len(set(names)) < len(names):
            raise Violation("a rebalance moves an instance twice", ", ".join(names))
        has_cause = any(move["state"] == "failed" for move in begun) or task["finished_at"] >= task["deadline_at"]
        if task["state"] == "failed" and not has_cause:
            raise Violation("a change of the fleet fails a rebalance", task["reason"])


def _check_store(world: World) -> None:
    """After a clean-up, the store has the complete snapshots and nothing else."""
    catalogue.tidy(world.ctx)
    store = DiskSnapshotStore(world.ctx.settings)
    known = {row["uuid"] for row in world.db.rows("SELECT uuid FROM disk_snapshots")}
    if store.folder.exists() and (store.uuids() != known or store.incoming_uuids()):
        raise Violation("the store differs from the ledger", str(sorted(store.folder.rglob("*"))))


def _check_domains(world: World) -> None:
    """A stray domain must be off and reported, and the operator must have removed a node or ended its clean-up."""
    recorded_on = dict(world.db.rows("SELECT uuid, node_id FROM instances"))
    left_alone = _left_alone(world)
    homes = {row["uuid"]: row["node_id"] for row in world.instances()}
    for row in world.db.rows("SELECT id, domain_differences FROM nodes WHERE state <> 'deleted'"):
        node = world.node_with(row["id"])
        reported = json.loads(row["domain_differences"] or "{}")
        for uuid, guest in node.host.guests.items():
            home = world.node_with(recorded_on.get(uuid, node.node_id))
            has_cause = node.was_removed or home.was_removed or (uuid, node.node_id) in left_alone
            is_excused = has_cause and uuid in reported and not guest.is_active
            if homes.get(uuid) != node.node_id and not is_excused:
                raise Violation("a domain has no instance", f"{guest.spec.name} on {node.name} is {guest.state}")


def _request_deletes(world: World) -> None:
    for row in world.instances():
        try:
            if instances.get(world.db, row["uuid"]).protected:
                update(world, row["name"], "unprotect")
            delete(world, row["name"])
        except FleetError as error:
            raise Violation("an instance cannot be deleted", f"{row['name']}: {error.detail}") from error
        world.end_step()
    settle(world)


def _clear_stray_domain(world: World, node_name: str, instance_name: str) -> None:
    """A node that was removed during a migration may return with the only domain. fleet then advises to adopt it."""
    try:
        delete_domain(world, node_name, instance_name)
    except Conflict as refusal:
        if "use --adopt" not in refusal.detail or not world.nodes[node_name].was_removed:
            raise
        adopt_domain(world, node_name, instance_name)


def _delete_everything(world: World) -> None:
    """A delete may be refused once, if it corrects a restored ledger or the operator must clear a stray domain."""
    _request_deletes(world)
    may_repeat = world.was_restored
    for row in world.instances():
        for name in choices.registered_nodes(world):
            with suppress(FleetError):
                _clear_stray_domain(world, name, row["name"])
                may_repeat = True
                settle(world)
    if may_repeat:
        _request_deletes(world)
    for row in world.instances():
        errors = [failed["error"] for failed in world.operations("failed") if failed["instance_uuid"] == row["uuid"]]
        raise Violation("an instance cannot be deleted", f"{row['name']} stays {row['state']} {errors[-2:]}")
    for table, prefixes in COUNTERS.items():
        for row in world.db.rows(f"SELECT * FROM {table}"):
            left = {column: value for column, value in dict(row).items() if column.startswith(prefixes) and value}
            if left:
                raise Violation("a counter is not zero", f"{table}: {left}")


def _gb_in(charge, pool: str) -> int:
    return charge.amounts.disk_gb if pool == DEFAULT_POOL else totals_of(charge.holdings)[f"pool/{pool}"]


def _check_interfaces(world, instance, guest, shown):
    if "interfaces" not in instance.request:
        return
    if guest.spec.interfaces != interfaces_of(instance.uuid, instance.request):
        raise Violation("a domain has other networks", f"{shown}: {guest.spec.interfaces}")
    held = {row["address"] for row in HELD.all(world.db, uuid=instance.uuid)}
    if held != {interface.mac for interface in guest.spec.interfaces}:
        raise Violation("an instance holds other addresses than its domain has", f"{shown}: {held}")

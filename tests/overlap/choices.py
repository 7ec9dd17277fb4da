"""The values that make sense for a word of a step, in the world as it is. One that is listed twice is twice as likely.

Faults hide where operations meet, so instances and nodes with open operations are preferred.
"""

import json
from collections.abc import Callable, Sequence
from string import ascii_lowercase

from fleet.model.disks import ROOT
from fleet.services.operations.kinds import KINDS
from tests.overlap.daemons import ROUNDS
from tests.overlap.world import RENAMED, World

BUSY = 5  # how much more likely an instance with open operations is

Choices = Callable[[World], Sequence[str]]


def one_of(*values: str) -> Choices:
    return lambda _world: values


# Instances.


def new_names(world: World) -> list[str]:
    if sum(row["state"] not in {"lost", "error"} for row in world.instances()) >= world.instances_max:
        return []
    return [letter for letter in ascii_lowercase if letter not in world.uuids][:1]


def instances(world: World) -> list[str]:
    return [row["name"] for row in _weighted_instances(world) if row["state"] != "deleting"]


def guests(world: World) -> list[str]:
    states = {"pending", "creating", "running", "stopped"}
    return [row["name"] for row in _weighted_instances(world) if row["state"] in states]


def stopped_guests(world: World) -> list[str]:
    return [row["name"] for row in world.instances() if row["state"] == "stopped"]


def guests_with_false_size(world: World) -> list[str]:
    if not world.invariants.has_unguarded_disks:
        return []
    return [
        row["name"]
        for row in world.instances()
        for node in world.nodes.values()
        if node.node_id == row["node_id"] and node.host.disk_sizes().get(row["uuid"], {}).get(ROOT, 0) > row["disk_gb"]
    ]


def resizes(world: World) -> list[str]:
    """Some ask for one vCPU more than the instance's node has left, so that the instance must move."""
    free = _free_cpus(world)
    busy = {row["instance_uuid"] for row in world.operations("pending", "running") if row["kind"] != "clean"}
    found = []
    for row in world.instances():
        if row["state"] in {"running", "stopped"} and row["uuid"] not in busy:
            changes = ["cpus=1", "cpus=1", "cpus=2", "memory_mb=256", "memory_mb=1024"]
            changes += [f"disk_gb={row['disk_gb'] + 1}"] * 3
            too_many = row["cpus"] + free.get(row["node_id"], 0) + 1
            if too_many <= max(free.values(), default=0):
                changes += [f"cpus={too_many}"] * 12
            found += [f"{row['name']} {change}" for change in changes]
    return found


def data_disks(world: World) -> list[str]:
    """An instance and one of its data disks."""
    return [
        f"{row['name']} {disk['name']}"
        for row in world.instances()
        if row["state"] in {"running", "stopped"}
        for disk in json.loads(row["request"]).get("data_disks", ())
    ]


def all_disks(world: World) -> list[str]:
    return [*data_disks(world), *(f"{name} root" for name in dict.fromkeys(guests(world)))]


def disks_in_doubt(world: World) -> list[str]:
    moves = {row["name"]: json.loads(row["disk_move"] or "{}") for row in world.instances() if row["state"] == "lost"}
    return [f"{name} {move['disk']}" for name, move in moves.items() if move.get("phase") == "switching"]


def removed_disks(world: World) -> list[str]:
    """An instance, and the name of a disk that it no longer has."""
    present = data_disks(world)
    usual = [f"{name} {disk}" for name in dict.fromkeys(guests(world)) for disk in ("data", "logs")]
    return [disk for disk in usual if disk not in present]


def migrations(world: World) -> list[str]:
    """An instance, with a node that has room for it or without one."""
    free = _free_cpus(world)
    moving = {row[0] for row in world.db.rows("SELECT instance_uuid FROM charges WHERE role = 'incoming'")}
    return [
        f"{row['name']} {destination}"
        for row in _weighted_instances(world)
        if row["state"] in {"running", "stopped"} and row["uuid"] not in moving
        for node_id, cpus in free.items()
        if node_id != row["node_id"] and cpus >= row["cpus"]
        for destination in ("", world.node_with(node_id).name)
    ]


def _free_cpus(world: World) -> dict[int, int]:
    statement = (
        "SELECT node_id, MAX(0, limit_cpus - used_cpus) FROM scheduler_node_capacity WHERE scheduling = 'enabled'"
    )
    return dict(world.db.rows(statement))


def _weighted_instances(world: World):
    busy = {operation["instance_uuid"] for operation in world.operations("pending", "running")}
    return [row for row in world.instances() for _ in range(BUSY if row["uuid"] in busy else 1)]


# Snapshots.


def snapshots(world: World) -> list[str]:
    """Also those of deleted instances."""
    rows = world.db.rows("SELECT uuid FROM disk_snapshots WHERE state = 'ready' ORDER BY created_at")
    return [world.invariants.contents.snapshots[row["uuid"]].name for row in rows]


def guests_to_snapshot(world: World) -> list[str]:
    """Those with fewer than two open snapshots."""
    names = open_operations(world)
    return [name for name in guests(world) if names.count(f"{name}.snapshot") < 2]


def restores(world: World) -> list[str]:
    """A stopped instance that is not being restored, with any snapshot of its namespace."""
    busy = {row["instance_uuid"] for row in world.operations("pending", "running") if row["kind"] == "restore"}
    rows = world.db.rows("SELECT uuid, namespace FROM disk_snapshots WHERE state = 'ready' ORDER BY created_at")
    return [
        f"{instance['name']} {world.invariants.contents.snapshots[snapshot['uuid']].name}"
        for snapshot in rows
        for instance in world.instances()
        if instance["state"] == "stopped"
        and instance["namespace"] == snapshot["namespace"]
        and instance["uuid"] not in busy
    ]


# Work.


def open_operations(world: World) -> list[str]:
    return [operation["name"] for operation in world.operations("pending", "running")]


def operations_to_cancel(world: World) -> list[str]:
    rows = world.operations("pending", "running")
    return [row["name"] for row in rows if row["kind"] != "delete" and not row["cancel_requested_at"]]


def open_migrations(world: World) -> list[str]:
    return [row["name"] for row in world.operations("pending", "running") if row["kind"] == "migrate"]


def failed_operations(world: World) -> list[str]:
    return [row["name"] for row in world.operations("failed") if not KINDS[row["kind"]].instead_of_retry]


def tasks(world: World) -> list[str]:
    return [task["kind"] for task in world.running_tasks()]


def jobs(world: World) -> list[str]:
    """The attempts that are due or under way, and the rounds that are under way, each after its node."""
    return [
        f"{name} {job}"
        for name, node in world.nodes.items()
        for job in (*node.jobs(), *(job for job in ROUNDS if job in node.processes))
    ]


def copying_jobs(world: World) -> list[str]:
    return [job for job in jobs(world) if job.endswith((".snapshot", ".fork"))]


def transfers(world: World) -> list[str]:
    return [
        f"{name} {transfer.copy.spec.name.removesuffix(RENAMED)}"
        for name, node in world.nodes.items()
        for transfer in node.host.transfers.values()
    ]


def duties(world: World) -> list[str]:
    found = ["missing", "stranded", "stalled", "counters", "store"]
    if world.was_restored:
        found += ["survey"] * BUSY
    for row in world.instances():
        if row["state"] == "lost":
            found += ["returned"] * BUSY
        elif row["node_id"] is None:
            found += ["waiting"] * BUSY
    return found


def pauses(world: World) -> Sequence[str]:
    """In seconds: past a back-off, a lease, a stalled move, a silent node and the deadlines."""
    if open_operations(world) or tasks(world):
        return ("3", "3", "3", "20", "20", "20", "20", "70", "130", "700", "8000")
    return ()


# The ledger.


def ways_to_restore(world: World) -> Sequence[str]:
    return ("", "", "by-hand") if world.backup else ()


def before_backup(world: World) -> Sequence[str]:
    return () if world.backup else ("",)


def after_backup(world: World) -> Sequence[str]:
    return ("",) if world.was_restored else ()


# Nodes.


def registered_nodes(world: World) -> list[str]:
    return [name for name, node in world.nodes.items() if node.is_registered]


def removed_nodes(world: World) -> list[str]:
    return [name for name, node in world.nodes.items() if not node.is_registered]


def closed_nodes(world: World) -> list[str]:
    return [
        row["name"]
        for row in world.db.rows("SELECT name FROM nodes WHERE scheduling <> 'enabled' AND state <> 'deleted'")
    ]


def switched_off_nodes(world: World) -> list[str]:
    return [name for name, node in world.nodes.items() if not node.host.is_on]


def dead_nodes(world: World) -> list[str]:
    return [name for name in switched_off_nodes(world) if world.nodes[name].is_registered]


def nodes_with_worker(world: World) -> list[str]:
    return [name for name, node in world.nodes.items() if node.worker]


def nodes_without_worker(world: World) -> list[str]:
    return [name for name, node in world.nodes.items() if node.host.is_on and not node.worker]


def nodes_without_storage(world: World) -> list[str]:
    return [name for name, node in world.nodes.items() if node.lacks_storage]


def working_nodes(world: World) -> list[str]:
    return [name for name, node in world.nodes.items() if node.processes]


def nodes_to_switch_off(world: World) -> list[str]:
    """A node that takes part in an operation, or has an instance that a snapshot could bring back.

    Little happens without nodes, so a second one dies only during work.
    """
    if switched_off_nodes(world) and not working_nodes(world):
        return []
    involved = world.db.rows(
        """SELECT node_id FROM operations WHERE finished_at IS NULL UNION ALL
        SELECT c.node_id FROM charges c JOIN operations o USING (instance_uuid) WHERE o.finished_at IS NULL UNION ALL
        SELECT node_id FROM charges WHERE namespace IN (SELECT namespace FROM disk_snapshots WHERE state = 'ready')"""
    )
    nodes = [world.node_with(row["node_id"]) for row in involved]
    return [node.name for node in nodes if node.host.is_on]


def nodes_to_evacuate(world: World) -> list[str]:
    under_way = {task["node"] for task in world.running_tasks() if task["kind"] == "evacuate"}
    involved = world.db.rows(
        """SELECT node_id FROM charges
        UNION SELECT node_id FROM operations WHERE finished_at IS NULL AND kind NOT IN ('clean', 'delete')"""
    )
    names = {world.node_with(row["node_id"]).name for row in involved}
    given_up = {world.node_with(row["node_id"]).name for row in world.instances() if row["state"] == "lost"}
    removed = [name for name in removed_nodes(world) if name in given_up and not world.nodes[name].host.is_on]
    return [name for name in dead_nodes(world) if name in names - under_way] + removed


def evacuation_options(world: World) -> Sequence[str]:
    if snapshots(world):
        return ("", "rebuild", "restore", "restore", "restore+roll_back", "restore+rebuild")
    return ("", "rebuild", "restore", "restore+rebuild")


def snapshots_for_lost(world: World) -> list[str]:
    """A node to evacuate, one of its instances, and any snapshot."""
    return [
        f"{name} {instance['name']} {snapshot}"
        for name in nodes_to_evacuate(world)
        for instance in world.instances()
        if instance["node_id"] == world.nodes[name].node_id
        for snapshot in snapshots(world)
    ]


def nodes_to_remove(world: World) -> list[str]:
    """Those without charges that are dead or closed."""
    charged = {row["node_id"] for row in world.db.rows("SELECT node_id FROM charges")}
    leaving = (*dead_nodes(world), *closed_nodes(world))
    return [name for name in registered_nodes(world) if name in leaving and world.nodes[name].node_id not in charged]

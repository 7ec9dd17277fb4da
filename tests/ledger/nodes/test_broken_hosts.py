"""The reads behind `AUTO_LEAVE_BROKEN_HOST`, on both databases. `tests/overlap` has what follows from them."""

from dataclasses import asdict
from uuid import uuid4

from fleet.ledger.checks import neglected
from fleet.ledger.nodes import broken_hosts, node_registry, samples
from fleet.ledger.records.task_state import tasks
from fleet.model.access.actor import FLEET
from fleet.model.nodes.node import Scheduling
from fleet.model.storage.storage_pools import PoolSample
from fleet.model.tasks.broken_host import Lack, Tally, tally
from fleet.model.tasks.task import Move, Task, TaskKind, TaskState
from fleet.model.tasks.task_params import EvacuationDetails
from tests.support.ledger import fleet_setup


def publish(db, name, offline="", **metrics):
    fleet_setup.register(db, name)
    node_registry.report_worker(db, name, {"networks": ["lan"]})
    pool = PoolSample(storage="ceph", offline=offline, total_gb=9, free_gb=9, foreign_gb=0)
    fleet_setup.publish(db, name, cpus=8, storage_pools={"vms": asdict(pool)}, **metrics)


def test_nodes_are_read_with_what_they_lack(db):
    publish(db, "a", offline="it hangs")
    publish(db, "b", offline_networks="lan,dmz")
    publish(db, "c")
    samples.set_scheduling(db, "c", Scheduling.CORDONED, by=FLEET)
    pool = Lack("pool", "vms")
    lan = Lack("network", "lan")

    assert broken_hosts.lacks(db) == {"a": {pool}, "b": {lan, Lack("network", "dmz")}}
    assert list(broken_hosts.lacks(db, ["a", "c"])) == ["a"]
    nodes = broken_hosts.reporting(db, 120)
    assert [node.is_closed for node in nodes] == [False, False, True]
    assert tally(nodes[0], pool, nodes) == tally(nodes[1], lan, nodes) == Tally(working=2, nodes=3)


def test_only_the_tasks_of_broken_hosts_count_as_departures(db):
    def start(node, **details):
        move = Move(position=0, instance_uuid=str(uuid4()), name="web", namespace="system", source=node)
        stored = EvacuationDetails(**details).stored()
        task = Task(id=str(uuid4()), kind=TaskKind.EVACUATE, node=node, moves=(move,), details=stored, by=FLEET)
        return db.unit(lambda conn: tasks.insert(conn, task, 60))

    start("dead")
    task = start("live", broken_host=True)
    uuid = task.moves[0].instance_uuid
    assert broken_hosts.awaited(db, TaskKind.EVACUATE) == {uuid}
    assert not broken_hosts.awaited(db, TaskKind.REBALANCE)
    assert not neglected.lost_guests(db)

    db.unit(lambda conn: tasks.finish(conn, task, TaskState.CANCELLED, "", "admin"))

    assert not broken_hosts.awaited(db, TaskKind.EVACUATE)
    departures = broken_hosts.departures(db)
    assert list(departures) == [uuid]
    assert (departures[uuid].tasks, departures[uuid].was_cancelled) == (1, True)

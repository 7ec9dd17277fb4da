"""Real scenarios produce every documented event message with its keys.

One run covers placements that fail at each stage, guard refusals, claims, releases, drift and a database outage. The
resulting timelines, decisions and log lines are compared with the documented table.
"""

from __future__ import annotations

import io
import json
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from decimal import Decimal
from itertools import count
from pathlib import Path
from typing import Any, NoReturn
from unittest.mock import Mock, patch

import fakeredis
import pytest

from fleet import bootstrap
from fleet.agent.engine.attempt import WorkerContext
from fleet.agent.engine.dispatch import carry_out
from fleet.agent.node.domain_reports import Comparison, measured_domains
from fleet.agent.node.guests import GuestWatcher
from fleet.agent.node.questions import answer_question
from fleet.agent.power.sleep import IdleWatcher
from fleet.config import load_settings
from fleet.config.fence_file import read_fence_file
from fleet.hypervisor.simulated.driver import SimulatedHypervisor, simulated_hypervisor
from fleet.hypervisor.simulated.faults import FaultPlan
from fleet.ledger.capacity import disk_charges, release
from fleet.ledger.capacity.cluster import now_us
from fleet.ledger.checks import address_list, observed_domains
from fleet.ledger.db.database import Database
from fleet.ledger.nodes import blocks, node_registry, samples
from fleet.ledger.plan import Growth, Plan
from fleet.ledger.records import events, instances, operations
from fleet.ledger.records.control_plane import cluster_config, leases
from fleet.ledger.records.events import EventFilter
from fleet.ledger.records.history import decisions as stored_decisions
from fleet.ledger.records.history import usage
from fleet.ledger.records.instances import InstanceChange
from fleet.ledger.records.snapshots import required_snapshots, snapshot_exceptions
from fleet.ledger.records.snapshots.disk_snapshots import keep_for
from fleet.measure.oom_kills import OomKills
from fleet.model.access.actor import FLEET
from fleet.model.capacity.admission import Admitted
from fleet.model.capacity.resources import Amounts
from fleet.model.config.cluster_config import ClusterConfig
from fleet.model.disks import Disk
from fleet.model.domains.domain import DomainState, PauseReason, StopCause
from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.domains.guest_info import GuestInfo
from fleet.model.errors import DatabaseUnavailable
from fleet.model.fencing.fencing import FenceAction
from fleet.model.hardware.hardware import CellOffer, DeviceGroup, HardwareOffer, PciDevice
from fleet.model.lifecycle import InstanceState, OperationKind
from fleet.model.nodes.abilities import Abilities
from fleet.model.nodes.sample import HARDWARE_PROBLEMS, SampleIn
from fleet.model.request import PlacementRequest
from fleet.queue.console import Ending, SessionKind
from fleet.queue.jobs import WakeUps
from fleet.services.access import claims
from fleet.services.access.authentication import Caller
from fleet.services.audit import domain_corrections, domain_differences
from fleet.services.base.calls import NodeScope
from fleet.services.base.context import Context
from fleet.services.conditions import listing
from fleet.services.disk_snapshots import catalogue, imports, verification
from fleet.services.disk_snapshots.rebuild import rebuild
from fleet.services.disk_snapshots.store import DiskSnapshotStore
from fleet.services.disk_snapshots.verifier import Verifier
from fleet.services.explaining import decisions, timeline
from fleet.services.fencing import fence
from fleet.services.leftovers import dropped_disks
from fleet.services.leftovers.catalogue import purge
from fleet.services.leftovers.questions import Inquiry
from fleet.services.leftovers.stores import SnapshotPlace
from fleet.services.operations.changes.resize_requests import resize_instance
from fleet.services.operations.creation.create import Created
from fleet.services.operations.creation.fork import fork, fork_request
from fleet.services.operations.creation.recreate import recreate
from fleet.services.operations.creation.wait_queue import WaitQueue
from fleet.services.operations.deletion.delete import delete_instance
from fleet.services.operations.disks.disk_move_requests import assume_current, move_disk
from fleet.services.operations.disks.disk_requests import AddDisk, RemoveDisk, UpdateDisk, change_disk
from fleet.services.operations.engine.cancel import cancel
from fleet.services.operations.moves import finish_migration
from fleet.services.operations.moves.migration_requests import migrate_instance
from fleet.services.operations.node import attach, guests
from fleet.services.operations.power import restart
from fleet.services.operations.power.power import change_power
from fleet.services.operations.snapshots import snapshot_schedule
from fleet.services.operations.snapshots.restore import restore_instance
from fleet.services.operations.snapshots.snapshot import take_snapshot
from fleet.services.recovery import disk_switches, returned_instances
from fleet.services.revival import revival
from fleet.services.runtime.reconciler import Leadership, Reconciler
from fleet.services.scheduling.auto_spawn import Spawner
from fleet.services.scheduling.decided import Applicant
from fleet.services.scheduling.place import place
from fleet.services.tasks import drain, evacuate, maintenance, relief
from tests.support.api.event_page import FIGURES, KNOWN, LOG, RENDERED, ROW, Message
from tests.support.databases import time_travel
from tests.support.hosts.fence_agents import StandInAgent
from tests.support.ledger import fleet_setup, network_setup
from tests.support.ledger.fleet_setup import ask, execute
from tests.support.rigs.attempts import finish_operations, settle, worker_of
from tests.support.rigs.chains import flip_a_bit
from tests.support.services.cdrom_setup import record_cdrom_events
from tests.support.services.placement_setup import ROOM, context, create, created, node, overtaken
from tests.support.services.rescue_setup import record_rescue_events
from tests.support.services.takeover_setup import Site as AdoptedGuest
from tests.support.services.update_setup import update

AWAY = DatabaseUnavailable("the ledger's database did not answer")


@dataclass
class Seen:
    """The recorded events, each as (kind, object, level, message, payload)."""

    found: list[tuple[str, str, str, str, Mapping[str, Any]]] = field(default_factory=list)

    def add(self, kind: str, on: str, level: str, message: str, payload: Mapping[str, Any]) -> None:
        self.found.append((kind, on, level, message, json.loads(json.dumps(dict(payload), default=float))))

    def problem(self, known: Message) -> str:
        """Describe what is missing: the whole message, or keys that never appeared together."""
        payloads = [
            payload
            for kind, on, level, message, payload in self.found
            if (kind, level) == (known.kind, known.level) and known.matches(message) and on in known.on.split(", ")
        ]
        if not payloads:
            return f"{known.text}: never came about as {known.kind} of level {known.level} on {known.on}"
        lacking = min((sorted(set(known.keys) - payload.keys()) for payload in payloads), key=len)
        return f"{known.text}: without {lacking}" if lacking else ""

    def nested(self, key: str) -> list[Mapping[str, Any]]:
        """Return the figures nested under a payload key or in a stage's reason for dropping a node."""
        found: list[Mapping[str, Any]] = []
        for *_, message, payload in self.found:
            if message == f"schedule at stage {key}":
                found += (payload.get("dropped") or {}).values()
            found += _under(payload, key)
        return found


def _under(value: Any, key: str) -> list[Mapping[str, Any]]:
    if isinstance(value, list):
        return [found for item in value for found in _under(item, key)]
    if not isinstance(value, dict):
        return []
    here = value.get(key)
    entries = list(here.values()) if isinstance(here, dict) else here if isinstance(here, list) else []
    return [entry for entry in entries if isinstance(entry, dict)] + [
        found for item in value.values() for found in _under(item, key)
    ]


def refused(db: Database, ctx: Context, **body: Any) -> None:
    outcome = create(ctx, body)
    assert not isinstance(outcome, Created), body


def settled(db: Database, made: Created) -> None:
    leased = operations.lease(db, made.operation_id, "worker", 60)
    assert leased is not None
    assert settle(db, leased)


def stages(db: Database, ctx: Context) -> None:
    """Set up a node for each stage to drop; send one request that hits all stages and others that hit one."""
    gib: dict[str, Any] = {"memory_mb": 2**16}
    node(db, ctx, "good", cpus=16, **gib)
    node(db, ctx, "no-cpus", cpus=1, **gib)
    node(db, ctx, "no-memory", cpus=16, memory_max=2**16, memory_available=64)
    node(db, ctx, "overcommitted", cpus=16, **gib, memory_total_instance_actual=2**16)
    committed = node(db, ctx, "committed", cpus=16, memory_mb=4096)
    fleet_setup.admitted(db, ask(committed, cpus=1, memory_mb=4000))
    node(db, ctx, "no-disk", cpus=16, **gib, disk_free_gb=1)
    node(db, ctx, "queue", cpus=16, **gib, queue_waiting=30)
    node(db, ctx, "busy", cpus=16, **gib, disk_busy_ms_per_second=2000)
    ctx.views.view(fresh_since=ctx.elapsed())
    made = created(ctx, cpus=2, memory_mb=1024, disk_gb=5, tags={"web": ""})
    settled(db, made)
    ctx.views.view(fresh_since=ctx.elapsed())
    created(ctx, memory_mb=1024, affinity={"prefer_with_tag": ["web"], "require_without_tag": ["quiet"]})
    refused(db, ctx, affinity={"require_with_tag": ["nobody"]})
    refused(db, ctx, affinity={"require_without_tag": ["web"]}, placement={"node": made.node})
    refused(db, ctx, cpus=500)
    created(ctx, affinity={"web": 5, "loud": -1})
    fleet_setup.register(db, "bare")
    ctx.views.view(fresh_since=ctx.elapsed())
    refused(db, ctx, placement={"node": "bare"})
    refused(db, ctx, placement={"node": "nowhere"})


def transient_load(db: Database, ctx: Context) -> None:
    """The only node with a preferred neighbour is too busy, but is still chosen."""
    labels = {"placement": {"labels": {"only": "friends"}}}
    for name in ("friend", "stranger"):
        fleet_setup.register(db, name, labels={"only": "friends"})
        node(db, ctx, name, cpus=16)
    made = created(ctx, tags={"friend": ""}, placement={"node": "friend"})
    fleet_setup.publish(
        db,
        "friend",
        cpus=16,
        memory_mb=2**18,
        disk_gb=1000,
        cpu_max_per_instance=1000,
        config=ctx.configuration(),
        disk_busy_ms_per_second=2000,
    )
    # Another process: this one keeps samples for some seconds.
    other = bootstrap.with_parts(load_settings(None, {}), db, lambda _wake: None, {})
    found = created(other, {"affinity": {"prefer_with_tag": ["friend"]}, **labels})
    assert (found.node, made.node) == ("friend", "friend")


def unprotected(db: Database) -> None:
    ctx = context(db, survive="node")
    for name in ("lonely", "spare"):
        node(db, ctx, name, {"only": name, "pair": "yes"})
    created(ctx, placement={"labels": {"only": "lonely"}})
    replica = {"tags": {"replica": "yes"}, "affinity": {"require_without_tag": ["replica"]}}
    for _ in range(2):
        created(ctx, placement={"labels": {"pair": "yes"}}, **replica)
    context(db, survive="none")


def guards(db: Database, ctx: Context) -> None:
    """Refused by the guard on every node; and by its demand clause alone."""
    guards_only = {"placement": {"labels": {"only": "guards"}}}
    fleet_setup.register(db, "guarded", labels={"only": "guards"})
    full = node(db, ctx, "guarded", cpus=4)
    late = "UPDATE scheduler_node_capacity SET expected_demand = 100 WHERE node_id = :node_id"
    created(overtaken(ctx, lambda: fleet_setup.execute(db, late, node_id=full)), guards_only)
    fleet_setup.execute(db, late.replace("100", "0"), node_id=full)
    promised = "UPDATE cluster_capacity SET claimed_cpus = claimed_cpus + :cpus"
    fleet_setup.execute(db, promised, cpus=1_000_000)
    refused(db, ctx, **guards_only)
    fleet_setup.execute(db, promised, cpus=-1_000_000)


def unguarded(db: Database) -> None:
    bare = fleet_setup.register(db, "unsized")
    assert isinstance(fleet_setup.admit(db, ask(bare, admit_unsized=True)), Admitted)
    seen = Growth(
        instance_uuid=fleet_setup.ask(bare).instance_uuid,
        namespace=fleet_setup.NAMESPACE,
        node_id=fleet_setup.node(db, "overfull", cpus=1),
        amounts=Amounts(50, 1, 0, 1),
    )
    observed_domains.record(db, seen, Plan())


def claimed(db: Database, ctx: Context) -> None:
    admin, amounts = Caller(namespace="system", key="admin"), Amounts(1, 1, 0, 0)
    made = claims.create(db, admin, fleet_setup.NAMESPACE, amounts, 3600, uuid=ctx.new_uuid(), retry_key=None)
    created(ctx, cpus=2)
    claims.delete(db, admin, fleet_setup.NAMESPACE, made.uuid)


def released(db: Database, ctx: Context, monkeypatch: pytest.MonkeyPatch) -> None:
    made = created(ctx)
    settled(db, made)
    deleting = delete_instance(ctx, made.uuid, None, by=FLEET).operation_id
    assert deleting is not None
    leased = operations.lease(db, deleting, "worker", 60)
    assert leased is not None
    with monkeypatch.context() as patched:
        patched.setattr(release, "release", _away)
        with pytest.raises(DatabaseUnavailable):
            settle(db, leased)
    fleet_setup.execute(db, "UPDATE scheduler_node_capacity SET used_memory_mb = 0")
    assert settle(db, leased)


def _away(*_any: object, **_more: object) -> NoReturn:
    raise AWAY


def unanswered(db: Database, ctx: Context) -> None:
    class UnavailableViews:
        view = staticmethod(_away)

    request = PlacementRequest(cpus=1, memory_mb=64, namespace=fleet_setup.NAMESPACE)
    applicant = Applicant(request=request, instance_uuid=ctx.new_uuid(), decision_id=ctx.new_uuid())

    # An outage while planning is handled like an outage while writing.
    with pytest.raises(DatabaseUnavailable):
        place(ctx, applicant, _away)
    with pytest.raises(DatabaseUnavailable):
        place(replace(ctx, views=UnavailableViews()), applicant, _away)  # type: ignore[arg-type]


def drained(db: Database, ctx: Context) -> None:
    node(db, ctx, "drained", {"patch": "due"})
    drain.step(ctx, drain.start(ctx, drain.preview(ctx, "drained"), by=FLEET))
    maintenance.start(ctx, labels={"patch": "due"}, stop_unmovable=True, by=FLEET)
    execute(db, "UPDATE maintenance_nodes SET state = 'left_out'")
    maintenance.proceed(ctx, "drained", by=FLEET)
    maintenance.cancel(ctx, by=FLEET)


def evacuated(db: Database, ctx: Context, folder: Path) -> None:
    drivers = {name: SimulatedHypervisor(folder / f"{name}.json") for name in ("fenced", "spare")}
    drivers["fenced"].set_aside = lambda uuid, suffix, pool: f"{uuid}.{suffix}"  # type: ignore[method-assign]
    worker = worker_of(ctx, drivers.__getitem__)
    for name in drivers:
        node(db, ctx, name, {"pair": "evacuation"})
        node_registry.update(db, name, {"backend": "simulated"}, by=FLEET)
    moves, stays = (created(ctx, {"placement": {"node": "fenced", "labels": {"pair": "evacuation"}}}) for _ in range(2))
    carry_out(worker, stays.operation_id)
    execute(db, f"UPDATE instances SET state = 'stopped', error = 'QEMU did not start' WHERE uuid = '{stays.uuid}'")
    fenced = "(SELECT id FROM nodes WHERE name = 'fenced')"
    for table in ("node_metrics", "scheduler_node_capacity"):
        fleet_setup.execute(db, f"UPDATE {table} SET sample_at = sample_at - 200000000 WHERE node_id = {fenced}")
    evacuate.step(ctx, evacuate.start(ctx, evacuate.preview(ctx, "fenced"), Caller(namespace="system", key="admin")))
    for _ in ("evacuate", "clean"):
        carry_out(worker, operations.listing(db, 1, instance=moves.uuid)[0].uuid)
    fleet_setup.execute(db, "UPDATE nodes SET state = 'active' WHERE name = 'fenced'")
    returned_instances.resume_returned(ctx)


def fenced(db: Database, ctx: Context, folder: Path) -> None:
    node(db, ctx, "silent", {})
    silent = "(SELECT id FROM nodes WHERE name = 'silent')"
    for table in ("node_metrics", "scheduler_node_capacity"):
        fleet_setup.execute(db, f"UPDATE {table} SET sample_at = sample_at - 900000000 WHERE node_id = {silent}")
    samples.mark_missing(db, 120)
    devices = read_fence_file(StandInAgent(folder, "silent").file)
    fencer = fence.Fencer(ctx=context(db, auto_evacuate="true"), devices=devices, steady_seconds=lambda _lease: 0)
    fleet_setup.execute(db, "UPDATE leases SET expires_at = 0")
    lease = leases.acquire(db, "reconciler", "test", 3600)
    fence.request(ctx, "silent", FenceAction.OFF, "system/admin")
    fencer.serve_requests(lease)
    fencer.fence_missing(lease)
    fleet_setup.execute(db, "UPDATE nodes SET return_state = 'awaited' WHERE name = 'silent'")
    fencer.return_fenced(lease)  # AUTO_RETURN is off, which ends the return


def sampled(db: Database, ctx: Context) -> None:
    with time_travel.ago(db, 1000):
        samples.publish(db, [SampleIn("bare", {}, failed={"memory": "no /proc/meminfo"})], ctx.configuration())
    assert samples.mark_missing(db, 120)


def unrelieved(db: Database, ctx: Context) -> None:
    node(db, ctx, "swapping")
    sample = SampleIn("swapping", {"pressure_memory": 0.9})
    for seconds in (360, 240, 120, 0):
        with time_travel.ago(db, seconds):
            samples.publish(db, [sample], ctx.configuration())
    relief.Timer(context(db, relieve_pressure="true")).run_if_due()


def waited(db: Database) -> None:
    ctx = context(db, auto_spawn="true")
    with time_travel.ago(db, 2):
        created(ctx, placement={"node": "queue"}, wait_for_capacity_seconds=1)
    WaitQueue(ctx).advance()
    refused(db, ctx, arch="arm64")
    spawner = Spawner(ctx)
    spawner.advance()
    for call in spawner.calls.values():
        call.join()
    context(db, auto_spawn="false")


def used(db: Database, ctx: Context) -> None:
    assert usage.record(db, {created(ctx).uuid: (70_000, 2**20)})


def forked_and_slept(db: Database, ctx: Context, folder: Path) -> None:
    slow_guests = FaultPlan(delays={"shutdown": 80.0})
    hypervisor = SimulatedHypervisor(folder / "sleepy.json", plan=slow_guests, sleep=lambda _seconds: None)
    worker = worker_of(ctx, lambda _node: hypervisor)
    made = created(ctx, {"sleep_after_idle_seconds": 1})
    carry_out(worker, made.operation_id)
    source = instances.get(db, made.uuid)
    watcher = IdleWatcher(worker, lambda: [source.node_id], count().__next__)
    watcher.poll()
    watcher.poll()
    carry_out(worker, operations.unfinished(db, made.uuid)[0].uuid)
    larger = fork_request(source).model_copy(update={"disk_gb": source.disk_gb + 1})  # as behind a cancelled resize
    carry_out(worker, fork(ctx, made.uuid, larger, force=True, by=FLEET).operation_id)
    carry_out(worker, change_power(ctx, made.uuid, None, OperationKind.START, by=FLEET).operation_id)
    finish_operations(db, worker, made.uuid)
    (domain,) = (domain for domain in hypervisor.domains() if domain.uuid == made.uuid)
    hypervisor.put(replace(domain, state=DomainState.CRASHED))
    change_power(ctx, made.uuid, None, OperationKind.REBOOT, by=FLEET)
    finish_operations(db, worker, made.uuid)
    awake = created(ctx)
    carry_out(worker, awake.operation_id)
    adding = change_disk(ctx, awake.uuid, None, AddDisk(Disk("data", 1)), by=FLEET)
    copy = fork(ctx, awake.uuid, fork_request(instances.get(db, awake.uuid)), force=True, by=FLEET)
    cancel(ctx, operations.get(db, adding.operation_id), by=FLEET)
    carry_out(worker, copy.operation_id)


def disturbed(ctx: Context) -> None:
    created(ctx, {"affinity": {"require_without_tag": ["loud"]}, "placement": {"node": "good"}})
    created(ctx, {"tags": ["loud"], "placement": {"node": "good"}})


def resized(db: Database, ctx: Context, folder: Path) -> None:
    worker = worker_of(ctx, lambda _node: SimulatedHypervisor(folder / "resized.json"))
    made = created(ctx, {"max_cpus": 2, "placement": {"node": "good"}})
    carry_out(worker, made.operation_id)
    for cpus in (2, 3):
        carry_out(worker, resize_instance(ctx, made.uuid, {"cpus": cpus}, by=FLEET).operation_id)
    carry_out(worker, change_power(ctx, made.uuid, None, OperationKind.STOP, by=FLEET).operation_id)
    cancel(ctx, operations.get(db, resize_instance(ctx, made.uuid, {"cpus": 1}, by=FLEET).operation_id), by=FLEET)
    hypervisor = SimulatedHypervisor(folder / "resized.json")
    hypervisor.resize(made.uuid, hypervisor.sizes(made.uuid).current._replace(memory_mb=128))
    GuestWatcher(NodeScope(ctx.database, ctx), "good", hypervisor).poll()


def disks_changed(db: Database, ctx: Context, folder: Path) -> None:
    hypervisor = SimulatedHypervisor(folder / "disks.json")
    worker = worker_of(ctx, lambda _node: hypervisor)
    made = created(ctx, {"placement": {"node": "good"}})
    carry_out(worker, made.operation_id)
    for wanted in (AddDisk(Disk("a", 1)), UpdateDisk("a", 2), UpdateDisk("a", snapshot=False), RemoveDisk("a")):
        change_disk(ctx, made.uuid, None, wanted, by=FLEET)
        finish_operations(db, worker, made.uuid)

    fleet_setup.applied(db, disk_charges.plan_for(db, instances.get(db, made.uuid), [Disk("b", 1)], ["b"]))
    GuestWatcher(NodeScope(db, ctx), "good", hypervisor).poll()
    finish_operations(db, worker, made.uuid)

    hypervisor.release_disk(made.uuid, "b")
    GuestWatcher(NodeScope(db, ctx), "good", hypervisor).poll()
    finish_operations(db, worker, made.uuid)

    with patch.object(SimulatedHypervisor, "add_disk", return_value=False):  # it always has a port
        carry_out(worker, change_disk(ctx, made.uuid, None, AddDisk(Disk("c", 1)), by=FLEET).operation_id)
    carry_out(worker, delete_instance(ctx, made.uuid, None, by=FLEET).operation_id)


def disk_moved(db: Database, ctx: Context, folder: Path) -> None:
    worker = worker_of(ctx, lambda _node: SimulatedHypervisor(folder / "moved.json"))
    fleet_setup.register(db, "moving", backend="simulated")
    pools = {"fast": {"total_gb": 10, "free_gb": 10, "foreign_gb": 0}}
    fleet_setup.publish(db, "moving", cpus=8, cpu_max_per_instance=8, disk_gb=10, storage_pools=pools)
    ctx.views.refresh()
    made = created(ctx, {"placement": {"node": "moving"}, "disk_gb": 1})
    carry_out(worker, made.operation_id)
    with patch.object(SimulatedHypervisor, "discard_spare", return_value="/aside"):  # it never has a spare
        carry_out(worker, move_disk(ctx, made.uuid, None, "root", "fast", by=FLEET).operation_id)

    in_doubt = {"disk": "root", "from_pool": "fast", "to_pool": "default", "phase": "switching"}
    lost = InstanceChange(
        uuid=made.uuid, states={InstanceState.RUNNING}, to_state=InstanceState.LOST, disk_move=in_doubt
    )
    fleet_setup.applied(db, Plan(changes=(lost,)))
    assume_current(ctx, made.uuid, "root", "fast", by=FLEET)
    fenced_move = InstanceChange(uuid=made.uuid, disk_move={**in_doubt, "fenced_in_switch": True})
    fleet_setup.applied(db, Plan(changes=(fenced_move,)))
    disk_switches.decide(ctx, "moving", [made.uuid])
    delete_instance(ctx, made.uuid, None, by=FLEET)
    finish_operations(db, worker, made.uuid)


def pool_went_offline(db: Database) -> None:
    fleet_setup.register(db, "pooled")
    for cause in ("it is not mounted", ""):
        fleet_setup.publish(db, "pooled", cpus=1, storage_pools={"bulk": {"offline": cause}})


def blocked(db: Database) -> None:
    fleet_setup.register(db, "client")
    fleet_setup.publish(db, "client", cpus=1, storage_pools={"vms": {"client_addresses": ["192.0.2.1"]}})
    blocks.request(db, "client", "request", "")


def changed_on_its_node(db: Database, ctx: Context, folder: Path) -> None:
    made = created(ctx)
    settled(db, made)
    hypervisor = SimulatedHypervisor(folder / "node.json")
    hypervisor.create(DomainSpec(uuid=made.uuid, name="i", cpus=1, memory_mb=64, disk_gb=0))
    [running] = hypervisor.domains()
    for cause in (StopCause.GUEST, StopCause.FORCED, StopCause.CRASHED):
        for domain in (replace(running, state=DomainState.SHUT_OFF, stopped_by=cause), running):
            hypervisor.put(domain)
            GuestWatcher(NodeScope(ctx.database, ctx), made.node, hypervisor).poll()
    watcher = GuestWatcher(NodeScope(db, ctx), made.node, hypervisor)
    watcher.oom_kills = OomKills(folder)
    killed = replace(running, state=DomainState.SHUT_OFF, stopped_by=StopCause.CRASHED)
    for kills, domain in ((0, running), (1, killed), (1, running)):
        (folder / "memory.events").write_text(f"oom_kill {kills}\n")
        hypervisor.put(domain)
        watcher.poll()
    fleet_setup.execute(db, "UPDATE nodes SET worker_since = 0")
    own = [one.node_id for one in observed_domains.nodes(db) if one.name == made.node]
    comparison = Comparison(NodeScope(db, ctx), lambda _node: hypervisor, list)
    hypervisor.delete(made.uuid)
    comparison.compare(own)
    comparison.compare(own)
    hypervisor.put(running)
    comparison.compare(own)


def equipped(db: Database, folder: Path) -> None:
    """A guest is found on another core, moves to another device and machine type, and loses its core there."""
    ctx = context(db)
    faults = {"script": [{"call": "start", "nth": 1, "fault": "hardware_changed"}]}
    worker = worker_of(ctx, lambda name: simulated_hypervisor(folder, name, faults=faults))

    def offer(name: str, cpu: int) -> None:
        group = DeviceGroup("nvme", (PciDevice("0000:01:00.0", "1b36:0010"),))
        cell = CellOffer(number=0, memory_mb=1024, cores=((cpu,),), groups=(group,))
        metrics = {**fleet_setup.figures(**ROOM), HARDWARE_PROBLEMS: ["NODE_DEDICATED_CPUS: 3 is only half a core"]}
        sample = SampleIn(name, metrics, hardware=HardwareOffer(cells=(cell,)))
        samples.publish(db, [sample], ctx.configuration())

    source = fleet_setup.register(db, "left", backend="simulated")
    fleet_setup.register(db, "right", backend="simulated")
    offer("left", 1)
    uuid = created(ctx, dedicated=True, custom_resources={"nvme": 1}).uuid
    finish_operations(db, worker, uuid)
    (domain,) = worker.hypervisor_of("left").domains()
    worker.hypervisor_of("left").put(replace(domain, hardware=replace(domain.hardware, cores=((2,),))))
    Comparison(worker.control, worker.hypervisor_of, list).compare([source])
    change_power(ctx, uuid, None, OperationKind.STOP, by=FLEET)
    finish_operations(db, worker, uuid)
    offer("right", 1)
    moving = migrate_instance(ctx, instances.get(db, uuid), replaces_devices=True, by=FLEET)
    finish_migration.finish(ctx, operations.get(db, moving.operation_id), 5, by=FLEET)
    offer("right", 2)
    change_power(ctx, uuid, None, OperationKind.START, by=FLEET)
    fleet_setup.execute(db, f"UPDATE instances SET guest = JSON_OBJECT('machine', 'pc-q35-9.2') WHERE uuid = '{uuid}'")
    with patch.object(type(worker.hypervisor_of("right")), "guest", return_value=GuestInfo(machine="pc-q35-7.2")):
        finish_operations(db, worker, uuid)


def variables_renewed(db: Database, ctx: Context, folder: Path) -> None:
    worker = worker_of(ctx, lambda _node: SimulatedHypervisor(folder / "with-uefi.json"))
    fleet_setup.register(db, "with-uefi", backend="simulated")
    fleet_setup.publish(db, "with-uefi", cpus=8, cpu_max_per_instance=8)
    ctx.views.refresh()
    uuid = created(ctx, placement={"node": "with-uefi"}, virtual_hardware={"firmware": "uefi"}).uuid
    finish_operations(db, worker, uuid)
    update(ctx, uuid, reset_variables=True)
    change_power(ctx, uuid, None, OperationKind.REBOOT, by=FLEET)
    finish_operations(db, worker, uuid)


def attached(db: Database) -> None:
    only_channel = Mock(join=lambda _group: 1, count=lambda _group: 0)
    ctx = replace(context(db), open_console=lambda *_: only_channel, ask=lambda *_: {})
    made = created(ctx)
    node_registry.report_worker(db, made.node, {"version": "libvirt 9.0"})
    instance = replace(instances.get(db, made.uuid), state=InstanceState.RUNNING)
    for kind in (SessionKind.SERIAL, SessionKind.SCREEN):
        attach.detach(ctx, attach.attach(ctx, Caller(namespace="system", key="a"), instance, kind), Ending.DETACHED)
    for kind in (SessionKind.SCREENSHOT, SessionKind.KEYS):
        attach.attach(ctx, Caller(namespace="system", key="a"), instance, kind)


def halted(db: Database, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    control = NodeScope(db, context(db))
    guests.report_worker(control, "good", Abilities(version="1", networks=("lan",)))
    ctx = context(db)
    hypervisor = SimulatedHypervisor(folder / "halted.json")
    worker = worker_of(ctx, lambda _node: hypervisor)
    made = created(ctx, {"restart": "on-failure", "placement": {"node": "good"}})
    carry_out(worker, made.operation_id)
    [running] = hypervisor.domains()
    paused = replace(running, state=DomainState.PAUSED, paused_by=PauseReason.USER)
    crashed = replace(running, state=DomainState.CRASHED)
    monkeypatch.setattr(restart, "DELAY_SECONDS_FIRST", 0)
    monkeypatch.setattr(restart, "RESTARTS_MAX", 1)
    for domain in (paused, running, crashed, crashed):
        hypervisor.put(domain)
        GuestWatcher(control, "good", hypervisor).poll()
        for start in operations.unfinished(db, made.uuid):
            carry_out(worker, start.uuid)
    carry_out(worker, delete_instance(ctx, made.uuid, None, by=FLEET).operation_id)
    fleet_setup.execute(db, "UPDATE nodes SET worker = NULL WHERE name = 'good'")


def recreated(ctx: Context, worker: WorkerContext) -> None:
    made = created(ctx, {"name": "returns", "disk_gb": 1, "placement": {"node": "good"}})
    carry_out(worker, made.operation_id)
    carry_out(worker, take_snapshot(ctx, made.uuid, None, "last", by=FLEET).operation_id)
    carry_out(worker, delete_instance(ctx, made.uuid, None, by=FLEET).operation_id)
    snapshot = catalogue.find(ctx.database, "last", None)
    back = recreate(ctx, snapshot, may_name_addresses=True, by=FLEET).created
    carry_out(worker, back.operation_id)
    carry_out(worker, delete_instance(ctx, back.uuid, None, by=FLEET).operation_id)
    catalogue.delete(ctx, snapshot, by="system/admin")


def backed_up(db: Database, folder: Path) -> None:
    plain = context(db)
    settings = replace(plain.settings, snapshots_path=str(folder / "snapshots"), snapshots_reservation_gb=0)
    ctx = replace(plain, settings=settings)
    store = DiskSnapshotStore(settings)
    hypervisor = SimulatedHypervisor(folder / "backed-up.json")
    worker = worker_of(ctx, lambda _node: hypervisor)
    recreated(ctx, worker)
    made = created(ctx, {"disk_gb": 1, "snapshot_every_seconds": 86_400, "placement": {"node": "good"}})
    carry_out(worker, made.operation_id)
    for name in ("deleted", "lost"):
        carry_out(worker, take_snapshot(ctx, made.uuid, None, name, by=FLEET).operation_id)
    carry_out(worker, change_power(ctx, made.uuid, None, OperationKind.STOP, by=FLEET).operation_id)
    carry_out(worker, restore_instance(ctx, made.uuid, None, "deleted", by=FLEET).operation_id)

    hypervisor.resize(made.uuid, hypervisor.sizes(made.uuid).current._replace(disk_gb=2))
    (good,) = [one for one in observed_domains.nodes(db) if one.name == "good"]
    found = domain_differences.differences(db, good, lambda: measured_domains(hypervisor))
    domain_corrections.record_disk_size(NodeScope(db), next(one for one in found if one.uuid == made.uuid), by=FLEET)
    hypervisor.add_disk(made.uuid, Disk("found", 1))
    domain_corrections.follow_disks(NodeScope(db), good, measured_domains(hypervisor)[0], by=FLEET)

    source = catalogue.find(db, "lost", None)
    for _ in ("damaged", "repaired"):
        flip_a_bit(store.path_of(source, "disk"))
        verification.request(ctx, source, is_admin=True, by=FLEET)
        Verifier(replace(ctx, sleep=lambda _seconds: None)).work_off()
    fleet_setup.execute(db, "UPDATE disk_snapshots SET rotating = 1 WHERE name = 'lost'")
    keep_for(db, source, ["data"])
    snapshot_exceptions.accept(db, None, [made.uuid], by="system/admin")
    required_snapshots.record_expiry(db, made.uuid, required_snapshots.Expiry(1, 0), by="system/admin")
    wanted = imports.NewImport(
        name="in", namespace=source.namespace, cpus=1, memory_mb=64, arch="amd64", firmware=source.firmware
    )
    full = catalogue.find(db, "deleted", None)
    begun = imports.begin(ctx, wanted, full.disks, full.disk_contents, by=FLEET)
    with store.open(full, "disk") as file:
        store.upload_path(begun.uuid, "disk", full.sha256).write_bytes(file.read())
    catalogue.delete(ctx, imports.complete(ctx, begun, by="system/admin"), by="system/admin")

    cluster_config.store(db, "SNAPSHOT_GB_MAX", "0", by=FLEET)
    fleet_setup.execute(db, "UPDATE snapshot_schedules SET attempt_at = 0")
    snapshot_schedule.start_due(context(db))

    store.remove(catalogue.find(db, "lost", None).uuid)
    fleet_setup.execute(db, "DELETE FROM disk_snapshots WHERE name = 'deleted'")
    list(rebuild(db, store, "system/admin", dry_run=False))
    catalogue.delete(ctx, catalogue.find(db, "deleted", None), by="system/admin")
    carry_out(worker, delete_instance(ctx, made.uuid, None, by=FLEET).operation_id)


def revived(db: Database, folder: Path) -> None:
    hypervisor = SimulatedHypervisor(folder / "revived.json")
    ctx = replace(context(db), ask=lambda _node, asked: answer_question(lambda _name: hypervisor, "", asked))
    worker = worker_of(ctx, lambda _node: hypervisor)
    made = created(ctx, {"placement": {"node": "good"}})
    carry_out(worker, made.operation_id)
    hypervisor.delete(made.uuid)
    (begun,) = revival.revive_guests(ctx, revival.Order(uuids=[made.uuid], rebuild=True, by=FLEET))
    assert begun.operation_id, begun
    carry_out(worker, begun.operation_id)
    carry_out(worker, delete_instance(ctx, made.uuid, None, by=FLEET).operation_id)


def outdated(db: Database, ctx: Context, folder: Path) -> None:
    """The domain has a protection that the ledger has lost."""
    hypervisor = SimulatedHypervisor(folder / "outdated.json")
    worker = worker_of(ctx, lambda _node: hypervisor)
    made = created(ctx, {"placement": {"node": "good"}})
    carry_out(worker, made.operation_id)
    [domain] = hypervisor.domains()
    hypervisor.put(replace(domain, protected=True, revision=now_us(db)))
    carry_out(worker, delete_instance(ctx, made.uuid, None, by=FLEET).operation_id)
    update(ctx, made.uuid, protected=False)
    carry_out(worker, delete_instance(ctx, made.uuid, None, by=FLEET).operation_id)


def left_over(db: Database, folder: Path) -> None:
    plain = context(db)
    settings = replace(plain.settings, snapshots_path=str(folder / "left"), blobs_path=str(folder / "blobs"))
    ctx = replace(plain, settings=settings)
    store = DiskSnapshotStore(settings)
    (store.folder / ctx.new_uuid()).mkdir(parents=True)
    [unknown] = SnapshotPlace(db, store).leftovers()
    purge(ctx, unknown.id, by="system/admin")

    node_id = fleet_setup.register(db, "dropping", backend="libvirt")
    with patch.object(Inquiry, "set_aside", return_value="/pool/aside"):  # simulated disks have no files
        dropped_disks.set_aside(ctx, node_id, ctx.new_uuid(), [Disk("data", 1)], "system/admin")


def same_address(db: Database, ctx: Context) -> None:
    facts = json.dumps({"macs": ["02:00:00:00:00:01"]})
    for _ in range(2):
        fleet_setup.execute(
            db, "UPDATE instances SET guest = :facts WHERE uuid = :uuid", facts=facts, uuid=created(ctx).uuid
        )
    address_list.complete(db)


def reconciled(db: Database, ctx: Context) -> None:
    fleet_setup.execute(db, "UPDATE scheduler_node_capacity SET used_cpus = used_cpus + 2")
    leadership = Leadership(db, "leader")
    assert Reconciler(db, WakeUps(fakeredis.FakeStrictRedis()), ctx.configuration, leadership).run_pass("test")


def pressed(db: Database) -> None:
    fleet_setup.register(db, "pressed")
    for age_seconds, stalled in ((20, 0.5), (10, 0.5), (0, 0.0)):
        sample = SampleIn("pressed", {"pressure_memory": stalled}, Decimal(age_seconds))
        samples.publish(db, [sample], ClusterConfig(pressure_seconds=5))
    samples.set_scheduling(db, "pressed", "cordoned", by=FLEET)


def everything(db: Database, ctx: Context, lines: io.StringIO) -> Seen:
    """What the run left on timelines, in decisions and in the log."""
    seen = Seen()
    for row in events.search(db, EventFilter(), limit=1000).events:
        seen.add(ROW, row.object_type, row.level, row.message, row.payload)
    for uuid in [row["uuid"] for row in fleet_setup.rows(db, "SELECT uuid FROM instances")]:
        for one in timeline.of_instance(ctx, uuid, limit=1000, newest_first=False).events:
            seen.add(
                ROW if one.part == 0 else RENDERED, "instance", one.event.level, one.event.message, one.event.payload
            )
    for summary in stored_decisions.listing(ctx.database, limit=1000, outcome="refused"):
        for event in timeline.of_decision(ctx, decisions.get(ctx, summary.id, None)).events:
            seen.add(RENDERED, "instance", event.level, event.message, event.payload)
    for text in lines.getvalue().splitlines():
        line = json.loads(text)
        on = "reconciler" if line["logger"] == "fleet.services.runtime.reconciler" else line.get("object_type", "")
        seen.add(LOG, on, line["level"], line["event"], line)
    return seen


def test_every_documented_message_is_produced_with_its_keys(
    db: Database,
    monkeypatch: pytest.MonkeyPatch,
    log: io.StringIO,
    tmp_path: Path,
) -> None:
    ctx = context(db)
    parts: list[Callable[[], None]] = [
        lambda: stages(db, ctx),
        lambda: waited(db),
        lambda: transient_load(db, ctx),
        lambda: guards(db, ctx),
        lambda: unguarded(db),
        lambda: unprotected(db),
        lambda: claimed(db, ctx),
        lambda: unanswered(db, ctx),
        lambda: released(db, ctx, monkeypatch),
        lambda: used(db, ctx),
        lambda: update(ctx, created(ctx).uuid, placement={"labels": {"on": "none"}}, force=True),
        lambda: resized(db, ctx, tmp_path),
        lambda: disks_changed(db, ctx, tmp_path),
        lambda: disturbed(ctx),
        lambda: forked_and_slept(db, ctx, tmp_path),
        lambda: changed_on_its_node(db, ctx, tmp_path),
        lambda: halted(db, tmp_path, monkeypatch),
        lambda: backed_up(db, tmp_path),
        lambda: revived(db, tmp_path),
        lambda: outdated(db, ctx, tmp_path),
        lambda: same_address(db, ctx),
        lambda: network_setup.whole_life(ctx),
        lambda: listing.mute(db, "reconciler_silent", 60, "system/admin"),
        lambda: reconciled(db, ctx),
        lambda: sampled(db, ctx),
        lambda: pressed(db),
        lambda: drained(db, ctx),
        lambda: evacuated(db, ctx, tmp_path),
        lambda: fenced(db, ctx, tmp_path),
        lambda: attached(db),
        lambda: equipped(db, tmp_path),
        lambda: pool_went_offline(db),
        lambda: blocked(db),
        lambda: disk_moved(db, ctx, tmp_path),
        lambda: record_rescue_events(db, ctx, tmp_path),
        lambda: record_cdrom_events(db, ctx, tmp_path),
        lambda: unrelieved(db, ctx),
        lambda: left_over(db, tmp_path),
        lambda: variables_renewed(db, ctx, tmp_path),
        lambda: AdoptedGuest(db, tmp_path).replaced(),
    ]
    for part in parts:
        part()
        ctx.views.view(fresh_since=ctx.elapsed())
    seen = everything(db, ctx, log)

    problems = [problem for known in KNOWN if (problem := seen.problem(known))]
    assert not problems, "\n".join(problems)
    assert [known.text for known in KNOWN if known.kind == ROW and not _logged(seen, known)] == []
    lacking = [
        (figures.of, keys)
        for figures in FIGURES
        for keys in figures.keys
        if not any(set(keys) <= entry.keys() for entry in seen.nested(figures.of))
    ]
    assert lacking == []


def _logged(seen: Seen, known: Message) -> bool:
    return any(kind == LOG and known.matches(message) for kind, _, _, message, _ in seen.found)

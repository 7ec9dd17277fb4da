"""The operations of the kill matrix: how each is prepared and requested, and what it must achieve."""

from __future__ import annotations

import hashlib
from dataclasses import replace
from itertools import count
from typing import Any, ClassVar, Final

from fleet.agent.node.guests import GuestWatcher
from fleet.agent.power.sleep import IdleWatcher
from fleet.hypervisor.simulated.state import read_state
from fleet.ledger import updates
from fleet.ledger.networks.interface_changes import HELD
from fleet.ledger.nodes import fencings, returns
from fleet.ledger.records import images, operations
from fleet.ledger.records.control_plane import cluster_config
from fleet.ledger.records.snapshots import disk_snapshots
from fleet.ledger.records.task_state import tasks
from fleet.model.access.actor import FLEET
from fleet.model.domains.domain import DomainState, StopCause
from fleet.model.instances.sizes import Size
from fleet.model.networks.interfaces import interfaces_of
from fleet.model.nodes.node import Scheduling
from fleet.services.disk_snapshots import catalogue
from fleet.services.disk_snapshots.store import DiskSnapshotStore
from tests.faults.cluster import DESTINATION, IMAGE, NODE_CPUS, POOL, SOURCE, Cluster
from tests.faults.invariants import await_agreement
from tests.support.guests.cdroms import boot_cdrom
from tests.support.ledger.fleet_setup import charged_to, execute
from tests.support.rigs.attempts import worker_of
from tests.support.services.update_setup import history

SMALL: Final = {"cpus": 1, "memory_mb": 64, "disk_gb": 1, "image": IMAGE}
HOUR: Final = 3600
# It prints the text after its code to the serial port. Then it enables ACPI's power button, and obeys that.
PROMPTING_SECTOR: Final = (
    bytes.fromhex("31c0 8ed8 be2e7c ac 84c0 7406 baf803 ee ebf5")
    + bytes.fromhex("ba0206 b80001 ef fb f4 ba0006 ed f6c401 74f5 ba0406 b80020 ef f4 ebfd")
    + b"rescue login: "
).ljust(510, b"\0") + b"\x55\xaa"


class Scenario:
    """Unless a subclass says otherwise, it begins with one running guest on the source."""

    fields: ClassVar[dict[str, Any]] = {}  # of the guest's create request
    home: str = SOURCE  # of the guest after a success
    may_fail = False  # if the victim is part of a hypervisor
    cancels = False
    needs_qemu = False
    must_fail = False
    storage = ""  # shared by both nodes, which only simulated ones can do

    def __init__(self, cluster: Cluster, point: str, victim: str) -> None:
        self.cluster, self.rig, self.point, self.victim = cluster, cluster.rig, point, victim
        self.uuid = ""

    def prepare(self) -> None:
        self.create_guest()
        await_agreement(self.cluster)

    def begin(self) -> None:
        """Runs in the main thread, once daemons wait at the step."""

    def request(self) -> None:
        """Runs in its own thread, because the API may be held."""

    def resume(self) -> None:
        """Runs after the kill."""

    def check(self, *, done: bool) -> None:
        # A guest that crashed is not started again.
        self.expect(self.uuid, "stopped" if self.victim == "qemu" else "running", self.home if done else SOURCE)

    def expect(self, uuid: str, state: str, node: str) -> None:
        instance = self.rig.instance(uuid)
        assert (instance.shown_state, instance.node) == (state, node), instance
        if self.cluster.hosts:
            with self.cluster.domain(node, uuid) as domain:
                assert domain.isPersistent()

    def post(self, path: str, **body: Any) -> Any:
        return self.cluster.request("POST", path, body or None)

    def create(self, name: str, **fields: Any) -> str:
        return str(self.post("/instances", name=name, **(SMALL | fields))["uuid"])

    def create_guest(self, **fields: Any) -> None:
        # A cordon chooses the node. A pin would switch off the preflight, the retry on another node and all moves.
        self.cluster.set_scheduling(DESTINATION, Scheduling.CORDONED)
        self.uuid = self.create("guest", **(self.fields | fields))
        self.cluster.set_scheduling(DESTINATION, Scheduling.ENABLED)

    def fill(self, node: str, cpus: int) -> str:
        """Use up vCPUs with an instance that has no domain and cannot move."""
        return self.create(f"filler-{node}", cpus=cpus, external=True, placement={"node": node})


class Create(Scenario):
    def prepare(self) -> None:
        pass

    def request(self) -> None:
        self.create_guest()

    def check(self, *, done: bool) -> None:
        self.home = self.rig.instance(self.uuid).node or ""  # a failed attempt may redirect it
        super().check(done=done)


class CreateGroup(Scenario):
    def prepare(self) -> None:
        pass

    def request(self) -> None:
        self.members = self.post("/instances/batch", instance=SMALL | {"name": "guest"}, count=2, apart="node")[
            "instances"
        ]

    def check(self, *, done: bool) -> None:
        assert {member["node"] for member in self.members} == {SOURCE, DESTINATION}
        assert charged_to(self.rig.db).keys() == {member["uuid"] for member in self.members}
        for member in self.members:
            self.expect(member["uuid"], "running", member["node"])


class Migrate(Scenario):
    home, may_fail = DESTINATION, True

    def request(self) -> None:
        self.post(f"/instances/{self.uuid}/migrate", node=DESTINATION)


class FinishMigration(Scenario):
    home = DESTINATION
    pause = "worker_before_hypervisor_receive"

    def prepare(self) -> None:
        super().prepare()
        reached = self.cluster.hold(self.pause)
        self.operation = self.post(f"/instances/{self.uuid}/migrate", node=DESTINATION)["operation_id"]
        self.cluster.wait(reached, "the migration begins")

    def request(self) -> None:
        self.post(f"/operations/{self.operation}/finish", max_pause_seconds=30)
        self.cluster.release(self.pause)

    def check(self, *, done: bool) -> None:
        super().check(done=done)
        operation = operations.get(self.rig.db, self.operation)
        assert operation is not None
        assert (operation.state, operation.max_pause_seconds) == ("done", 30)


class Delete(Scenario):
    def request(self) -> None:
        self.cluster.request("DELETE", f"/instances/{self.uuid}")

    def check(self, *, done: bool) -> None:
        assert self.rig.instance(self.uuid).state == "deleted"


class Resize(Scenario):
    fields: ClassVar = {"memory_mb": 128, "max_cpus": 2, "max_memory_mb": 512}
    target = Size(2, 256, 2)

    def request(self) -> None:
        self.post(f"/instances/{self.uuid}/resize", **self.target._asdict())

    def check(self, *, done: bool) -> None:
        super().check(done=done)
        assert self.rig.instance(self.uuid).sizes == (self.target, self.target)


class ResizeWithMove(Resize):
    home = DESTINATION

    def prepare(self) -> None:
        super().prepare()
        self.fill(SOURCE, NODE_CPUS - 1)


class MoveDisk(Scenario):
    def request(self) -> None:
        self.post(f"/instances/{self.uuid}/disks/root/move", pool=POOL)

    def check(self, *, done: bool) -> None:
        super().check(done=done)
        instance = self.rig.instance(self.uuid)
        (domain,) = self.rig.driver(SOURCE).domains()
        assert (instance.pool, domain.pool, instance.disk_move) == (POOL, POOL, None)
        if self.cluster.hosts:
            node = self.cluster.folder / SOURCE
            assert list(node.glob(f"*/{self.uuid}/disk.*")) == [node / POOL / self.uuid / "disk.qcow2"]


class Rescue(Scenario):
    image = "prompting"

    def prepare(self) -> None:
        super().prepare()
        if images.get(self.rig.db, self.image) is None:
            file = self.cluster.folder / self.image
            file.write_bytes(PROMPTING_SECTOR.ljust(2**20, b"\0"))
            self.cluster.request("POST", "/images", {"name": self.image, "path": str(file)})
        self.post(f"/instances/{self.uuid}/stop", force=True)
        await_agreement(self.cluster)

    def request(self) -> None:
        self.post(f"/instances/{self.uuid}/rescue", image=self.image)

    def check(self, *, done: bool) -> None:
        self.expect(self.uuid, "running", SOURCE)
        assert self.rig.instance(self.uuid).is_in_rescue
        assert self.rig.driver(SOURCE).is_in_rescue(self.uuid)


class StopRescue(Rescue):
    def prepare(self) -> None:
        super().prepare()
        super().request()
        await_agreement(self.cluster)

    def request(self) -> None:
        self.post(f"/instances/{self.uuid}/stop")

    def check(self, *, done: bool) -> None:
        self.expect(self.uuid, "stopped", self.home)
        assert self.rig.instance(self.uuid).rescue is None
        assert list(self.cluster.folder.glob(f"*/*/{self.uuid}/rescue.*")) == []


class DrainRescue(StopRescue):
    home = DESTINATION

    def request(self) -> None:
        self.post(f"/nodes/{SOURCE}/drain", parallel=1)


class InsertCdrom(Scenario):
    fields: ClassVar = {"virtual_hardware": {"drives": True}}
    cdrom = "installer"

    def prepare(self) -> None:
        if images.get(self.rig.db, self.cdrom) is None:
            file = self.cluster.folder / self.cdrom
            file.write_bytes(boot_cdrom(self.cdrom))
            self.cluster.request("POST", "/images", {"name": self.cdrom, "path": str(file)})
        super().prepare()

    def request(self) -> None:
        self.cluster.request("PUT", f"/instances/{self.uuid}/cdroms/1", {"image": self.cdrom})

    def check(self, *, done: bool) -> None:
        super().check(done=done)
        self.expect_cdroms([self.cdrom])

    def expect_cdroms(self, names: list[str]) -> None:
        instance = self.rig.instance(self.uuid)
        assert list(instance.cdroms) == names
        assert instance.node is not None
        if self.cluster.hosts:
            with self.cluster.domain(instance.node, self.uuid) as domain:
                assert domain.XMLDesc().count(".iso' startupPolicy") == len(names)
        else:
            assert read_state(self.rig.driver(instance.node).path).cdroms[self.uuid] == names


class EjectCdrom(InsertCdrom):
    fields: ClassVar = {"cdroms": [InsertCdrom.cdrom]}

    def request(self) -> None:
        self.cluster.request("DELETE", f"/instances/{self.uuid}/cdroms/1")

    def check(self, *, done: bool) -> None:
        self.expect(self.uuid, "running", SOURCE)
        self.expect_cdroms([])


class MigrateWithCdrom(InsertCdrom):
    fields = EjectCdrom.fields
    home = DESTINATION

    def request(self) -> None:
        self.post(f"/instances/{self.uuid}/migrate", node=DESTINATION)


class ChangeNetworks(Scenario):
    def prepare(self) -> None:
        super().prepare()
        self.post(f"/instances/{self.uuid}/stop", force=True)
        await_agreement(self.cluster)

    def request(self) -> None:
        self.cluster.request("PATCH", f"/instances/{self.uuid}", {"networks": ["second"]})

    def check(self, *, done: bool) -> None:
        self.expect(self.uuid, "stopped", SOURCE)
        instance = self.rig.instance(self.uuid)
        (interface,) = interfaces_of(self.uuid, instance.request)
        assert (interface.network, interface.slot) == ("second", 1)
        driver = self.rig.driver(SOURCE)
        self.cluster.wait(lambda: driver.domains()[0].revision == instance.revision, "the domain has the update")
        assert [row["address"] for row in HELD.all(self.rig.db, uuid=self.uuid)] == [interface.mac]
        if self.cluster.hosts:
            assert driver.domains()[0].macs == (interface.mac,)


class Update(Scenario):
    def request(self) -> None:
        self.cluster.request("PATCH", f"/instances/{self.uuid}", {"name": "renamed", "tags": {"role": "db"}})

    def check(self, *, done: bool) -> None:
        super().check(done=done)
        instance = self.rig.instance(self.uuid)
        assert (instance.name, instance.tags) == ("renamed", {"role": "db"})
        assert len(history(self.rig.db, self.uuid, updates.UPDATED)) == 1
        driver = self.rig.driver(SOURCE)
        self.cluster.wait(lambda: driver.domains()[0].revision == instance.revision, "the domain has the update")
        (domain,) = driver.domains()
        assert (domain.name, domain.request["tags"]) == ("renamed", {"role": "db"})


class Fork(Scenario):
    def request(self) -> None:
        self.copy = self.post(f"/instances/{self.uuid}/fork", name="copy")

    def check(self, *, done: bool) -> None:
        super().check(done=done)
        self.expect(self.copy["uuid"], "running", SOURCE)
        assert len(self.rig.driver(SOURCE).domains()) == 2


class CancelFork(Scenario):
    cancels = True
    pause = "worker_before_hypervisor_copy_disk"

    def begin(self) -> None:
        reached = self.cluster.hold(self.pause)
        operation = self.post(f"/instances/{self.uuid}/fork", name="copy")["operation_id"]
        self.cluster.wait(reached, "the fork begins")
        self.post(f"/operations/{operation}/cancel")
        self.cluster.release(self.pause)

    def check(self, *, done: bool) -> None:
        super().check(done=done)
        assert [one.uuid for one in self.rig.driver(SOURCE).domains()] == [self.uuid]


class Sleepy(Scenario):
    fields: ClassVar = {"sleep_after_idle_seconds": HOUR}

    def idle(self) -> None:
        """Run an idle watcher whose clock advances an hour with each reading."""
        watcher = IdleWatcher(
            worker_of(self.rig.context, self.rig.drivers), lambda: self.rig.node_ids, count(0, HOUR).__next__
        )

        def requested() -> bool:
            watcher.poll()
            return any(one.kind == "sleep" for one in operations.listing(self.rig.db, 9, instance=self.uuid))

        self.cluster.wait(requested, "the guest counts as idle")


class Sleep(Sleepy):
    may_fail = True

    def begin(self) -> None:
        self.idle()

    def check(self, *, done: bool) -> None:
        if done:
            self.expect(self.uuid, "sleeping", SOURCE)
            self.post(f"/instances/{self.uuid}/start")
            await_agreement(self.cluster)
        super().check(done=done)


class Idle(Create):
    """The worker's own watcher requests the sleep."""

    fields: ClassVar = {"sleep_after_idle_seconds": 1}

    def check(self, *, done: bool) -> None:
        self.expect(self.uuid, "sleeping", SOURCE)


class Wake(Sleepy):
    def prepare(self) -> None:
        super().prepare()
        self.idle()
        await_agreement(self.cluster)

    def request(self) -> None:
        self.post(f"/instances/{self.uuid}/start")


class IgnoredStop(Scenario):
    fields: ClassVar = {"shutdown_seconds": 1}
    needs_qemu = True  # its boot sector ignores the power button
    must_fail = True

    def request(self) -> None:
        self.post(f"/instances/{self.uuid}/stop")

    def check(self, *, done: bool) -> None:
        assert not done
        self.expect(self.uuid, "running", SOURCE)


class HardReboot(Scenario):
    def request(self) -> None:
        self.post(f"/instances/{self.uuid}/reboot", hard=True)

    def check(self, *, done: bool) -> None:
        self.expect(self.uuid, "running", SOURCE)  # also if its QEMU was killed


class Restart(Scenario):
    """The guest's process has died, and its policy starts it again."""

    fields: ClassVar = {"restart": "on-failure"}

    def begin(self) -> None:
        if self.cluster.hosts:
            self.cluster.kill(SOURCE, "qemu")
            return
        driver = self.rig.driver(SOURCE)
        (domain,) = driver.domains()
        driver.put(replace(domain, state=DomainState.SHUT_OFF, stopped_by=StopCause.CRASHED))
        GuestWatcher(self.rig.as_node(SOURCE), SOURCE, driver).poll()


class Wait(Scenario):
    def prepare(self) -> None:
        self.filler = self.fill(SOURCE, NODE_CPUS)
        self.fill(DESTINATION, NODE_CPUS)

    def request(self) -> None:
        self.uuid = self.create("guest", wait_for_capacity_seconds=HOUR)
        self.cluster.request("DELETE", f"/instances/{self.filler}")

    def check(self, *, done: bool) -> None:
        super().check(done=done)
        assert len(self.rig.driver(SOURCE).domains()) == 1


class Drain(Scenario):
    home, may_fail = DESTINATION, True

    def request(self) -> None:
        self.post(f"/nodes/{SOURCE}/drain", parallel=1)

    def check(self, *, done: bool) -> None:
        super().check(done=True)  # a drain repeats a failed move
        assert tasks.listing(self.rig.db, 1)[0].state == "done"
        assert self.cluster.request("GET", f"/nodes/{SOURCE}")["scheduling"] == Scheduling.CORDONED


class CancelDrain(Scenario):
    cancels = True
    pause = "worker_before_hypervisor_receive"

    def prepare(self) -> None:
        super().prepare()
        reached = self.cluster.hold(self.pause)
        self.task = self.post(f"/nodes/{SOURCE}/drain", parallel=1)["id"]
        self.cluster.wait(reached, "the move begins")

    def request(self) -> None:
        self.post(f"/tasks/{self.task}/cancel")

    def resume(self) -> None:
        self.cluster.release(self.pause)

    def check(self, *, done: bool) -> None:
        super().check(done=done)
        assert self.cluster.request("GET", f"/nodes/{SOURCE}")["scheduling"] == Scheduling.ENABLED


class Rebalance(Scenario):
    home = DESTINATION

    def prepare(self) -> None:
        super().prepare()
        self.fill(SOURCE, NODE_CPUS - 1)

    def request(self) -> None:
        self.post("/rebalance")


class MakeRoom(Scenario):
    home = DESTINATION

    def prepare(self) -> None:
        super().prepare()
        self.fill(DESTINATION, 1)

    def request(self) -> None:
        self.large = self.create("large", cpus=NODE_CPUS, make_room=True)

    def check(self, *, done: bool) -> None:
        super().check(done=done)
        self.expect(self.large, "running", SOURCE)


class Outage(Scenario):
    """The source has lost its power."""

    home, rebuild = DESTINATION, True
    keeps_power = False

    def prepare(self) -> None:
        super().prepare()
        self.cluster.lose(SOURCE, keeps_power=self.keeps_power)
        if "fence" not in self.point:  # saves two timeouts of questions to the dead worker
            execute(self.rig.db, "UPDATE nodes SET worker = NULL WHERE name = :name", name=SOURCE)

    def evacuate(self) -> None:
        self.post(f"/nodes/{SOURCE}/evacuate", fenced=True, rebuild=self.rebuild)

    def await_task(self) -> None:
        def ended() -> bool:
            self.cluster.sweep()
            return not tasks.activity(self.rig.db)

        self.cluster.wait(ended, "the evacuation ends")

    def check(self, *, done: bool) -> None:
        super().check(done=done)
        # Exactly one node may have started the guest since the outage, also for a moment.
        work = operations.listing(self.rig.db, 20, instance=self.uuid)
        assert {one.node for one in work if one.kind in {"start", "evacuate"}} == {self.home}, work
        if self.cluster.hosts and self.rebuild:
            assert len(list((self.cluster.folder / SOURCE / "guests").glob(f"{self.uuid}.evacuated-*"))) == 1


class Evacuate(Outage):
    def request(self) -> None:
        self.evacuate()

    def resume(self) -> None:
        if self.victim != "early_return":
            self.await_task()
            self.cluster.revive(SOURCE)


class AutoEvacuate(Outage):
    """The reconciler fences the source and evacuates it."""

    storage = "nfs"

    def prepare(self) -> None:
        super().prepare()
        # The outage began an hour ago, and what earlier cases did must not look like a part of it.
        execute(self.rig.db, "UPDATE tasks SET created_at = created_at - 7200000000")
        execute(self.rig.db, "DELETE FROM fencings")
        self.cluster.fence_agent.reset()
        cluster_config.store(self.rig.db, "FENCE_AFTER_SECONDS", "1", by=FLEET)

    def begin(self) -> None:
        cluster_config.store(self.rig.db, "AUTO_EVACUATE", "true", by=FLEET)

    def resume(self) -> None:
        self.cluster.wait(lambda: any(fencing.task_id for fencing in fencings.listing(self.rig.db, 1)), "a fencing")
        self.await_task()
        cluster_config.store(self.rig.db, "AUTO_EVACUATE", "false", by=FLEET)
        self.cluster.revive(SOURCE)

    def check(self, *, done: bool) -> None:
        super().check(done=done)
        last, *earlier = fencings.listing(self.rig.db, 10)
        assert (last.state, last.task_id) == ("done", tasks.listing(self.rig.db, 1)[0].id)
        assert all(fencing.state in {"interrupted", "cancelled"} and not fencing.task_id for fencing in earlier)
        assert self.cluster.fence_agent.calls[-2:] == [f"off {SOURCE}", f"status {SOURCE}"]
        if self.victim == "reconciler":  # the next leader does not trust the result of the last one
            assert [fencing.state for fencing in earlier] == ["interrupted"]
            assert len(self.cluster.fence_agent.calls) == (4 if self.point == "reconciler_after_power_off" else 2)


class AutoReturn(AutoEvacuate):
    """The reconciler also switches the source on again."""

    def begin(self) -> None:
        cluster_config.store(self.rig.db, "AUTO_RETURN", "true", by=FLEET)
        super().begin()

    def resume(self) -> None:
        def is_awaited() -> bool:
            self.cluster.sweep()
            return [node.state for node in returns.under_way(self.rig.db)] == ["awaited"]

        self.cluster.wait(is_awaited, "the source is switched on")
        cluster_config.store(self.rig.db, "AUTO_RETURN", "false", by=FLEET)
        super().resume()

    def check(self, *, done: bool) -> None:
        Outage.check(self, done=done)
        switched = [call for call in self.cluster.fence_agent.calls if not call.startswith("status")]
        assert switched == [f"off {SOURCE}", f"on {SOURCE}"]


class Return(Outage):
    """The node returns after its guest was rebuilt elsewhere."""

    def begin(self) -> None:
        self.evacuate()
        self.await_task()
        self.cluster.revive(SOURCE)


class ReturnToLostGuest(Return):
    home, rebuild = SOURCE, False


class Snapshot(Scenario):
    def request(self) -> None:
        self.post(f"/instances/{self.uuid}/snapshots")

    def take(self) -> str:
        accepted = self.post(f"/instances/{self.uuid}/snapshots")
        await_agreement(self.cluster)
        return str(accepted["uuid"])

    def check(self, *, done: bool) -> None:
        super().check(done=done)
        self.expect_one_snapshot()

    def expect_one_snapshot(self) -> None:
        """It is intact, and nothing else is left in the store or on a node."""
        (snapshot,) = disk_snapshots.listing(self.rig.db, None, 9, instance=self.uuid)
        store = DiskSnapshotStore(self.rig.context.settings)
        assert (snapshot.state, store.manifest(snapshot.uuid).snapshot.sha256) == ("ready", snapshot.sha256)
        with store.open(snapshot, snapshot.part_of("root")) as file:
            assert hashlib.file_digest(file, "sha256").hexdigest() == snapshot.sha256
        self.cluster.request("DELETE", f"/snapshots/{snapshot.uuid}")
        catalogue.tidy(self.rig.context)
        assert (store.uuids(), store.incoming_uuids()) == (set(), set())
        assert list(self.rig.instances_folder.rglob("*.qcow2")) == []


class Restore(Snapshot):
    def prepare(self) -> None:
        super().prepare()
        self.post(f"/instances/{self.uuid}/stop", force=True)
        self.snapshot = self.take()

    def request(self) -> None:
        self.post(f"/instances/{self.uuid}/restore", snapshot=self.snapshot)

    def check(self, *, done: bool) -> None:
        self.expect(self.uuid, "stopped", SOURCE)
        assert self.rig.driver(SOURCE).guest(self.uuid).traits.own_disk
        self.expect_one_snapshot()
        self.post(f"/instances/{self.uuid}/start")
        await_agreement(self.cluster)
        self.expect(self.uuid, "running", SOURCE)


class RestoreFromChain(Restore):
    """Its parent is deleted, and stays only for it."""

    def take(self) -> str:
        parent = super().take()
        child = super().take()
        assert disk_snapshots.get(self.rig.db, child).has_increments
        self.cluster.request("DELETE", f"/snapshots/{parent}")
        return child


class CreateFromSnapshot(Snapshot):
    def prepare(self) -> None:
        super().prepare()
        self.snapshot = self.take()

    def request(self) -> None:
        self.cluster.set_scheduling(DESTINATION, Scheduling.CORDONED)
        self.copy = self.create("copy", snapshot=self.snapshot)
        self.cluster.set_scheduling(DESTINATION, Scheduling.ENABLED)

    def check(self, *, done: bool) -> None:
        super().check(done=done)
        self.expect(self.copy, "running", SOURCE)
        assert self.rig.driver(SOURCE).guest(self.copy).traits.own_disk


class CreateGroupFromSnapshot(Snapshot):
    def prepare(self) -> None:
        super().prepare()
        self.snapshot = self.take()

    def request(self) -> None:
        member = SMALL | {"name": "copy", "snapshot": self.snapshot}
        self.members = self.post("/instances/batch", instance=member, count=2, apart="node")["instances"]

    def check(self, *, done: bool) -> None:
        super().check(done=done)
        for member in self.members:
            self.expect(member["uuid"], "running", member["node"])
            assert self.rig.driver(member["node"]).guest(member["uuid"]).traits.own_disk


class EvacuateWithRestore(Evacuate, Snapshot):
    def create_guest(self, **fields: Any) -> None:
        super().create_guest(**fields)
        await_agreement(self.cluster)
        self.take()

    def evacuate(self) -> None:
        self.post(f"/nodes/{SOURCE}/evacuate", fenced=True, restore=True)

    def check(self, *, done: bool) -> None:
        super().check(done=done)
        assert self.rig.driver(DESTINATION).guest(self.uuid).traits.own_disk

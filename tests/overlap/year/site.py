"""The checklist's fleet: three control hosts that run guests, up to two further nodes, and the models around them."""

import itertools
import random
import tempfile
import uuid
from collections import defaultdict
from contextlib import ExitStack, nullcontext
from dataclasses import replace
from functools import cache, partial
from pathlib import Path
from types import SimpleNamespace
from urllib.parse import urlsplit

from fleet import bootstrap
from fleet.agent.node import clean_stop
from fleet.config import Settings, load_settings
from fleet.config.notify_file import NotifyFile, read_notify_file
from fleet.ledger.backup import history
from fleet.ledger.db import galera_epoch, replication
from fleet.ledger.records.control_plane import cluster_config
from fleet.measure.oom_kills import OomKills
from fleet.model.access.actor import FLEET
from fleet.model.conditions.condition import Severity
from fleet.model.conditions.notification import NotifyTarget
from fleet.model.fencing.fence_devices import parse_devices
from fleet.model.request import InstanceRequest
from fleet.queue import connection, redundancy
from fleet.queue.jobs import WakeUps
from fleet.services.base.context import Context
from fleet.services.base.daemon import schema_ready
from fleet.services.base.wake import record_eviction
from fleet.services.fencing import fence_agent, service_watch
from fleet.services.inventory import nodes
from fleet.services.monitoring import server_certificates
from fleet.services.monitoring.status import control_plane
from fleet.services.notifications import sending
from fleet.services.operations.creation.create import create_instance
from fleet.services.tasks import broken_hosts
from fleet.storage.pools import blocklist_of
from fleet.time_limit import TimeLimit
from tests.overlap.ledger import TENANTS, Clock, Dump
from tests.overlap.steps.base import ADMIN
from tests.overlap.year import threads
from tests.overlap.year.bmcs import Bmcs
from tests.overlap.year.ceph import Ceph
from tests.overlap.year.daemons import GUEST_MEMORY_MB, Daemons
from tests.overlap.year.galera import Galera, GaleraDatabase
from tests.overlap.year.libvirt import NETWORK
from tests.overlap.year.machine import Machine
from tests.overlap.year.mailbox import Mailbox
from tests.overlap.year.redis import Redis
from tests.overlap.year.replacing import replaced_everywhere
from tests.overlap.year.scheduler import Scheduler, Task

CHECKLIST = {
    "AUTO_EVACUATE": "true",
    "AUTO_RETURN": "true",
    "AUTO_LEAVE_BROKEN_HOST": "true",
    "DEFAULT_RESTART": "on-failure",
    "RECOVERY_PACE": "fast",
    "SURVIVE": "node",
    "NEW_DISKS_POOL": "ceph",
    "POOLS_CLOSED_TO_TENANTS": "default",
}
# A stride stands for rounds in which nothing happens. The threads that show life must not seem to have missed those.
_RANKS = {"sf-resources": 1, "heartbeat": 1, "presence": 1, "sf-reconciler": 3}
_LEADER_RANK = 2
_OTHER_RANK = 4
# fleet takes a longer pause of its own threads for an outage.
_GAPS = ((service_watch, "GAP_SECONDS"), (broken_hosts, "GAP_SECONDS_MAX"))
_EVENTS = """SELECT id, object_type, object_id, message, payload FROM events
    WHERE id > ? AND object_type IN ('node', 'instance', 'task') AND message <> 'usage'
        AND COALESCE(JSON_EXTRACT(payload, '$.attempt'), 0) < 5  -- a clean-up can fail for days
    ORDER BY id"""
_default_settings = cache(partial(load_settings, None, {"FLEET_CONFIG": "/dev/null"}))


class Site:
    def __init__(self, host_count: int) -> None:
        self.clock = Clock()
        self.began_at = self.clock()
        self.scheduler = Scheduler(self.clock)
        self.history: list[tuple[float, str]] = []
        self.guests: dict[str, str] = {}  # the names, by uuid
        self.replicas: list[str] = []  # the uuids of the guests that must not share a host
        self.serviced_hosts: set[Machine] = set()  # a person works on each
        self.receivers: list[Machine] = []  # where the starts and migrations have led, in their order
        self.has_received = threads.Condition(self.scheduler)
        self.tries: dict[str, list[float]] = defaultdict(list)  # when each guest was to start or migrate
        self.has_given_up_maintenance = False
        self.numbers = itertools.count(1)
        self.libvirts = {}
        self.ceph = Ceph(self)
        self.galera = Galera(self)
        self.redis = Redis(self)
        self.mailbox = Mailbox(self)
        self.machines = {f"h{number}": Machine(self, number) for number in range(1, host_count + 1)}
        self.control_hosts = [machine for machine in self.machines.values() if machine.is_control_host]
        self.devices = parse_devices({"nodes": {name: self._fence_entry(name) for name in self.machines}}, "the year")
        self._random = random.Random(0)
        self._last_event_id = 0
        self._gaps = [(module, name, getattr(module, name)) for module, name in _GAPS]
        self._cleanup = ExitStack()
        self._files = self._cleanup.enter_context(tempfile.TemporaryDirectory(prefix="year-"))
        self.db = GaleraDatabase(self)
        self._cleanup.callback(self.db.close)
        self._cleanup.callback(self._allow_gaps, 0)
        self._cleanup.enter_context(replaced_everywhere(self._stand_ins()))
        self._cleanup.callback(self.scheduler.close)
        for key, value in CHECKLIST.items():
            cluster_config.store(self.db, key, value, by=FLEET)
        self.api = self._context(self.settings_of(self.control_hosts[0]))
        for machine in self.machines.values():
            node, _is_new = nodes.register(self.db, nodes.NodeBody(name=machine.name, backend="libvirt"), None, ADMIN)
            machine.node_id = node.node_id
            machine.switch_on()
        self.scheduler.start("backups", None, self._back_up)

    def close(self) -> None:
        self._cleanup.close()

    def create_guest(self, name: str, *, is_replica: bool) -> None:
        rules = {"tags": {"db": "yes"}, "affinity": {"require_without_tag": ["db=yes"]}} if is_replica else {}
        request = InstanceRequest(name=name, cpus=1, memory_mb=GUEST_MEMORY_MB, disk_gb=3, networks=[NETWORK], **rules)
        self.api.views.refresh()
        instance = create_instance(self.api, TENANTS[0], request, by=FLEET)
        self.guests[instance.uuid] = name
        if is_replica:
            self.replicas.append(instance.uuid)

    @property
    def leader(self) -> str | None:
        """The host of the last reconciler that has taken the lease."""
        leases = self.db.rows("SELECT holder FROM leases WHERE name = 'reconciler'")
        return leases[0].holder.partition(":")[0] if leases else None

    def note_receiver(self, machine: Machine) -> None:
        self.receivers.append(machine)
        self.has_received.notify_all()

    def lose_commits(self, dump: Dump) -> None:
        self.record("Galera loses its last commits")
        self.db.sqlite.load(dump)
        self._last_event_id = self.db.rows("SELECT MAX(id) AS id FROM events")[0].id
        self.api = self._context(self.api.settings)

    # Time.

    def run_round(self, stride_seconds_max: float) -> None:
        self.scheduler.stride(stride_seconds_max)
        self._allow_gaps(self.scheduler.stride_seconds)
        self._step_models()
        self.scheduler.run_round(partial(_rank, self.leader))
        self._record_events()

    def note(self, text: str) -> None:
        """A machine or Ceph has changed."""
        self.record(text)
        self._step_models()

    def record(self, text: str, *, is_change: bool = True) -> None:
        self._record_events()
        self.history.append((self.clock(), text))
        if is_change:
            self.scheduler.note_change()

    def _step_models(self) -> None:
        self.ceph.step()
        self.galera.step()
        self.redis.step()
        for machine in self.machines.values():
            machine.libvirt.break_transfers()

    def _record_events(self) -> None:
        for event in self.db.rows(_EVENTS, self._last_event_id):
            self._last_event_id = event.id
            subject = self.guests.get(event.object_id, event.object_id[:8])
            self.history.append((self.clock(), f"  {subject}: {event.message} {event.payload}"))
            self.scheduler.note_change()

    def _allow_gaps(self, seconds: float) -> None:
        for module, name, usual_seconds in self._gaps:
            setattr(module, name, usual_seconds + seconds)

    def _back_up(self) -> None:
        while True:
            if self.galera.commits:
                history.record_success(self.db, "h1", "/var/backups/fleet/ledger.tar")
            self.scheduler.wait(3600 if self.galera.commits else 10)

    # What the daemons are given.

    def start_daemons(self, machine: Machine) -> Daemons:
        return Daemons(machine)

    def machine_with(self, node_id: int) -> Machine:
        return next(machine for machine in self.machines.values() if machine.node_id == node_id)

    def is_caller_connected(self) -> bool:
        machine = self.scheduler.machine
        return machine is None or (machine.is_reachable and not self.scheduler.current.is_killed)

    def folder(self, machine: Machine) -> str:
        path = Path(self._files, machine.name)
        path.mkdir(exist_ok=True)
        return str(path)

    def settings_of(self, machine: Machine) -> Settings:
        return replace(
            _default_settings(),
            node_name=machine.name,
            api_url=",".join(f"http://{host.address}:13000" for host in self.control_hosts),
            ceph_blocklist_key_file="/etc/sf/blocklist.keyring",
            blobs_path=self.folder(machine),
            snapshots_path=f"{self._files}/snapshots",
        )

    def _fence_entry(self, name: str) -> dict:
        machine = self.machines[name]
        servers = ("control", "mariadb", "redis") if machine.is_control_host else ()
        return {
            "agent": "fence_ipmilan",
            "options": {"ip": f"{name}-bmc"},
            "fallbacks": [[{"agent": "ceph"}]],
            "runs": dict.fromkeys(servers, machine.address),
        }

    def _context(self, settings: Settings, _environ=None) -> Context:
        return replace(
            bootstrap.with_parts(settings, self.db, self.redis.wake, {}),
            ask=self.redis.ask,
            seed=partial(self._random.getrandbits, 63),
            uniform=self._random.uniform,
        )

    def _is_api_ready(self, url: str) -> bool:
        host = next(host for host in self.control_hosts if host.address == urlsplit(url).hostname)
        return host.is_reachable and self.galera.serves and self.is_caller_connected()

    def _stand_ins(self) -> list[tuple[object, object]]:
        bmcs = Bmcs(self)
        target = NotifyTarget(name="mailto-1", least=Severity.WARNING, url="mailto://operator")
        return [
            *threads.stand_ins(self.scheduler),
            (fence_agent.power_off, bmcs.power_off),
            (fence_agent.power_on, bmcs.power_on),
            (fence_agent.read_power, bmcs.read_power),
            (TimeLimit.run, lambda _limit, action: action()),
            (random.uniform, self._random.uniform),
            (bootstrap.new_uuid, lambda: str(uuid.UUID(int=self._random.getrandbits(128), version=4))),
            (bootstrap.build, self._context),
            (schema_ready, lambda db: db.unit(lambda _conn: None)),
            (galera_epoch.read, lambda _db: f"epoch {self.galera.epoch}" if self.galera.epoch else None),
            (replication.read, self.galera.states),
            (control_plane.database_states, self.galera.states),
            (connection.connect, lambda *_args, **_options: _RedisClient()),
            (connection.ping, self.redis.ping),
            (redundancy.read, self.redis.redundancy),
            (redundancy.Address.is_on, lambda address, host: address.host == host),
            (clean_stop._is_host_shutting_down, lambda: True),
            (record_eviction, lambda _db, _client: None),
            (WakeUps, lambda _client: self.redis),
            (service_watch.ApiProbe._is_ready, lambda _probe, url: self._is_api_ready(url)),
            (server_certificates.store, lambda _ctx, _lease: None),
            (blocklist_of, lambda _settings: self.ceph),
            (read_notify_file, lambda _path: NotifyFile([target])),
            (sending.send, self.mailbox.send),
            (sending.by_recipient, lambda file: file),
            (OomKills, lambda **_options: SimpleNamespace(victims=set(), observe=lambda _domains: None)),
        ]


class _RedisClient(nullcontext):
    def close(self) -> None:
        pass


def _rank(leader: str | None, task: Task) -> int:
    if task.machine is None:
        return 0
    if task.name == "sf-reconciler" and task.machine.name == leader:
        return _LEADER_RANK
    return _RANKS.get(task.name, _OTHER_RANK)

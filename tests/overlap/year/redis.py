"""A model of three Redis servers with their sentinels. A failover needs two hosts, and loses the queues."""

import json
from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress

from fleet.model.errors import QueueUnavailable, WorkerSilent
from fleet.queue.jobs import WakeUp
from fleet.queue.questions import ANSWER_SECONDS
from fleet.queue.redundancy import Address, Redundancy, SentinelView
from tests.overlap.year.machine import Machine

FAILOVER_SECONDS = 10
PORT = 6379
SENTINEL_PORT = 26379


class Redis:
    def __init__(self, site) -> None:
        self.queues: dict[int, dict[str, None]] = defaultdict(dict)  # the uuids of operations, by node id
        self._site = site
        self._primary: Machine | None = None
        self._promotes_at: float | None = None

    @property
    def serves(self) -> bool:
        return self._primary is not None and self._primary.is_reachable

    def step(self) -> None:
        site = self._site
        present = [host for host in site.control_hosts if host.is_reachable]
        if self.serves or len(present) < 2:
            self._promotes_at = None
        elif self._promotes_at is None:
            self._promotes_at = site.clock() + FAILOVER_SECONDS
            site.scheduler.set_alarm(FAILOVER_SECONDS)
        elif site.clock() >= self._promotes_at:
            self._primary = present[0]
            self.queues.clear()

    def ping(self, _client=None) -> None:
        if not (self.serves and self._site.is_caller_connected()):
            raise QueueUnavailable("Redis does not answer")

    def wake(self, wake_up: WakeUp) -> None:
        with suppress(QueueUnavailable):
            self.put_missing([wake_up])

    def put_missing(self, wake_ups: Sequence[WakeUp]) -> int:
        self.ping()
        for wake_up in wake_ups:
            self.queues[wake_up.node_id][wake_up.operation_uuid] = None
            machine = self._site.machine_with(wake_up.node_id)
            if machine.is_reachable:
                machine.daemons.has_work.set()
        return len(wake_ups)

    def ask(self, node_id: int, question):
        self.ping()
        machine = self._site.machine_with(node_id)
        if machine.is_hung:  # its subscription is still there, so it answers if it goes on in time
            self._site.scheduler.wait(question.get("answer_seconds", ANSWER_SECONDS))
        if not (machine.is_reachable and machine.daemons.answer):
            raise WorkerSilent("the node's worker (sf-worker) did not answer")
        return json.loads(json.dumps(machine.daemons.answer(question)))

    def redundancy(self, _client) -> Redundancy:
        hosts = self._site.control_hosts
        replicas = [host for host in hosts if host is not self._primary]
        view = SentinelView(
            primary=Address((self._primary or hosts[0]).address, PORT),
            is_primary_up=self.serves,
            votes_needed=2,
            promotable=[Address(host.address, PORT) for host in replicas if host.is_reachable],
            lost_replicas=[Address(host.address, PORT) for host in replicas if not host.is_reachable],
        )
        is_connected = self._site.is_caller_connected()
        views = {host.address: view if host.is_reachable and is_connected else None for host in hosts}
        return Redundancy(sentinels={Address(address, SENTINEL_PORT): seen for address, seen in views.items()})

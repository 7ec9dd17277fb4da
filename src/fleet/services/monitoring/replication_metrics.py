"""Prometheus metrics of the database servers. They matter most during a failover, so they do not need the primary."""

import math
import threading
import time
from collections.abc import Mapping
from typing import Final

from prometheus_client.core import GaugeMetricFamily, Metric

from fleet.ledger.db import replication
from fleet.ledger.db.database import Database
from fleet.services.monitoring.metric_catalogue import (
    APPLYING,
    CLOCK_SKEW,
    CLUSTER_SIZE,
    FOLLOWING,
    PAUSED,
    REPLICATION_GAUGES,
    SEMI_SYNC,
    SERVER_UP,
    SERVING,
    STALLING,
)

KEPT_SECONDS: Final = 5.0  # a scrape may need no login, and must not use up the account's connections


class ReplicationGauges:
    """Keep one for each process: it remembers the last answers."""

    def __init__(self, database: Database) -> None:
        self._urls = database.urls
        self._lock = threading.Lock()
        self._states: Mapping[str, replication.State] = {}
        self._read_at = -math.inf

    def states(self) -> Mapping[str, replication.State]:
        """A single server has no state worth asking for."""
        with self._lock:
            if len(self._urls) > 1 and time.monotonic() - self._read_at >= KEPT_SECONDS:
                self._states = replication.read(self._urls)
                self._read_at = time.monotonic()
            return self._states

    def collect(self) -> list[Metric]:
        states = self.states()
        if not states:
            return []
        gauges = {spec: GaugeMetricFamily(spec.name, spec.meaning, labels=spec.labels) for spec in REPLICATION_GAUGES}
        members = replication.members_of(states)
        for server, state in states.items():
            gauges[SERVER_UP].add_metric([server], state is not None)
            if isinstance(state, replication.Primary):
                gauges[SEMI_SYNC].add_metric([server], state.waits_for_replica)
            elif isinstance(state, replication.Replica):
                gauges[APPLYING].add_metric([server], state.applies)
                gauges[FOLLOWING].add_metric([server], state.receives_and_applies)
            if members:  # then a silent server is a lost member
                gauges[SERVING].add_metric([server], server in members and members[server].serves)
        for server, member in members.items():
            gauges[CLUSTER_SIZE].add_metric([server], member.cluster_size)
            gauges[PAUSED].add_metric([server], member.is_paused)
            gauges[STALLING].add_metric([server], member.stalls_cluster)
        for server, seconds in replication.clock_skews(members).items():
            gauges[CLOCK_SKEW].add_metric([server], seconds)
        return list(gauges.values())

"""The cluster configuration, cached for `SCHEDULER_CACHE_TIMEOUT` seconds."""

import threading
from collections.abc import Callable
from dataclasses import replace
from typing import Any

from fleet.config import Settings
from fleet.ledger.db.database import Database
from fleet.ledger.networks import records
from fleet.ledger.records.control_plane import cluster_config
from fleet.model.config.cluster_config import ClusterConfig
from fleet.model.errors import DatabaseUnavailable, StrategyUnavailable
from fleet.placement.stage import cluster_strategy
from fleet.telemetry import get_logger

log = get_logger(__name__)


def fallback_reservations(settings: Settings) -> dict[str, Any]:
    """Return this machine's reservations. They apply to older nodes that publish none of their own."""
    names = ("node_cpu_reservation_threads", "node_ram_reservation_gb", "node_disk_reservation_gb")
    return {name: getattr(settings, name) for name in names}


class Configuration:
    def __init__(self, db: Database, elapsed: Callable[[], float], settings: Settings | None = None) -> None:
        self.reservations = fallback_reservations(settings) if settings else {}
        self._db = db
        self._elapsed = elapsed
        self._lock = threading.Lock()
        self._known: ClusterConfig | None = None
        self._read_at = 0.0
        self._generation = 0  # `forget` begins a new one, which also outdates a read that is under way
        self._read_generation = 0

    def __call__(self) -> ClusterConfig:
        """During a database outage, return the last known configuration if there is one."""
        if cached := self._fresh():
            return cached
        with self._lock:
            if cached := self._fresh():
                return cached
            known = self._known
            now = self._elapsed()
            generation = self._generation
            try:
                config = replace(cluster_config.load(self._db), networks=records.load(self._db), **self.reservations)
            except DatabaseUnavailable:
                if known is None:
                    raise
                config = known
            changed = known is None or known.placement_strategy != config.placement_strategy
            problem = strategy_problem(config) if changed else None
            if problem:
                log.error("config.strategy_unknown", problem=problem)
            self._known = config
            self._read_at = now
            self._read_generation = generation
            return config

    def forget(self) -> None:
        self._generation += 1

    def follow_networks(self) -> None:
        """For an answer that no transaction will compare with the present records."""
        if records.load(self._db) != self().networks:
            self.forget()

    def _fresh(self) -> ClusterConfig | None:
        if self._read_generation != self._generation:
            return None
        age_seconds = self._elapsed() - self._read_at
        known = self._known  # read last, because it is written first
        return known if known and age_seconds < float(known.scheduler_cache_timeout) else None


def strategy_problem(config: ClusterConfig) -> str | None:
    """Return why this process cannot load the cluster's strategy, whose package may be missing on this machine."""
    try:
        cluster_strategy(config.placement_strategy)
    except StrategyUnavailable as missing:
        return missing.detail
    return None

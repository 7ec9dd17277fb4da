"""Prometheus metrics of the API's processes, and the scrape that adds those of the fleet.

Workers share counters through files in `PROMETHEUS_MULTIPROC_DIR`, which must be set before this module is imported.
"""

import os
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache
from pathlib import Path

from prometheus_client import REGISTRY, Counter, Histogram, generate_latest
from prometheus_client.metrics_core import GaugeMetricFamily, Metric
from prometheus_client.multiprocess import MultiProcessCollector
from prometheus_client.registry import Collector

from fleet.api.problems import CODES
from fleet.model.errors import DatabaseUnavailable
from fleet.services.base.context import Context
from fleet.services.conditions import listing, of_servers
from fleet.services.monitoring import attention, expiring
from fleet.services.monitoring.metrics import Gauges
from fleet.services.monitoring.replication_metrics import ReplicationGauges

LEDGER_UP = "fleet_ledger_up"
LEDGER_UP_MEANING = "Whether fleet's database (the ledger) answered during the scrape."
CERTIFICATE_EXPIRY = "fleet_api_certificate_expiry_timestamp_seconds"
CERTIFICATE_EXPIRY_MEANING = (
    "Earliest expiry in the chain that sf-api serves, counting pre-issued renewals; absent without TLS."
)
REQUEST_SECONDS = Histogram(
    "fleet_http_request_seconds",
    "Response time, by method, path template and status.",
    ("method", "path", "status"),
    buckets=(0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0),
)
PROBLEMS = Counter("fleet_http_problems", "Refused or failed requests, by error code.", ("code",))
DECISION_SECONDS = Histogram(
    "fleet_decision_seconds",
    "Time to decide a placement, including reading the nodes' data.",
    ("outcome",),
    buckets=(0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0),
)

# increase() and rate() miss the first rise of a series that did not exist, so the series of alerts start at 0.
REQUEST_SECONDS.labels("POST", "/instances", "201")
for _code in CODES:
    PROBLEMS.labels(_code)


# `labels` validates its arguments and takes a lock, which costs as much as the observation.
request_seconds = cache(REQUEST_SECONDS.labels)
_decision_seconds = cache(DECISION_SECONDS.labels)


def observe_decision(seconds: float, outcome: str) -> None:
    _decision_seconds(outcome).observe(seconds)


def current_conditions(
    ctx: Context, replication: ReplicationGauges, certificate_expiry: int | None
) -> list[listing.ListedCondition]:
    """The alerts read these, so they must not depend on a working reconciler more than `fleet status` does."""
    served = expiring.of_api(ctx.settings.node_name, certificate_expiry)
    troubles = attention.read(ctx.database, None, served)
    return listing.current(ctx.database, troubles, is_admin=True, unstored=of_servers.stalls(replication.states()))


def exposition(gauges: Gauges, replication: ReplicationGauges, certificate_expiry: int | None) -> list[bytes]:
    """Return the metrics of the fleet, its database servers and the API in Prometheus's text format, in parts."""
    try:
        of_fleet = gauges.exposition()
    except DatabaseUnavailable:
        of_fleet = []
    of_api = _ApiCollector(is_ledger_up=bool(of_fleet), certificate_expiry=certificate_expiry)
    return [*of_fleet, generate_latest(replication), generate_latest(of_api)]


@dataclass
class _ApiCollector(Collector):
    is_ledger_up: bool
    certificate_expiry: int | None

    def collect(self) -> Iterator[Metric]:
        yield GaugeMetricFamily(LEDGER_UP, LEDGER_UP_MEANING, self.is_ledger_up)
        if self.certificate_expiry is not None:
            yield GaugeMetricFamily(CERTIFICATE_EXPIRY, CERTIFICATE_EXPIRY_MEANING, self.certificate_expiry)
        folder = os.environ.get("PROMETHEUS_MULTIPROC_DIR")
        if folder and Path(folder).is_dir():
            yield from MultiProcessCollector(None, folder).collect()  # type: ignore[no-untyped-call]
        else:
            yield from REGISTRY.collect()

"""The metrics and the resources report, as a client gets them."""

from typing import Any

from prometheus_client.core import Metric
from prometheus_client.parser import text_string_to_metric_families

from fleet.ledger.db.database import Database
from fleet.model.config.cluster_config import ClusterConfig
from fleet.services.monitoring.metrics import Gauges
from fleet.services.monitoring.views import ResourceReport


def scraped(gauges: Gauges) -> list[Metric]:
    return list(text_string_to_metric_families(b"".join(gauges.exposition()).decode()))


def resources(db: Database, config: ClusterConfig, *, verify: bool = False) -> dict[str, Any]:
    report = ResourceReport(db, config)
    per_node = {name: figures for page in report.node_pages() for name, figures in page.items()}
    return {**report.summary(verify=verify), "per_node": per_node}

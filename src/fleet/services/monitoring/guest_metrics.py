"""The metrics that have a series for each running guest.

They come from the samples in the ledger, so a scrape asks neither a node nor a guest.
"""

from dataclasses import dataclass
from itertools import islice

from prometheus_client.core import GaugeMetricFamily, Metric

from fleet.ledger.db.database import Database
from fleet.ledger.nodes import loads
from fleet.ledger.records.control_plane import cluster_config
from fleet.services.monitoring.metric_catalogue import GUEST_GAUGES, GUESTS_TRUNCATED


@dataclass(frozen=True, slots=True)
class GuestGauges:
    database: Database
    guests_max: int

    def collect(self) -> list[Metric]:
        max_age_seconds = cluster_config.load(self.database).node_metrics_max_age_seconds
        guests = list(islice(loads.of_guests(self.database, max_age_seconds), self.guests_max + 1))
        gauges = {spec.name: GaugeMetricFamily(spec.name, spec.meaning, labels=spec.labels) for spec in GUEST_GAUGES}
        for guest in guests[: self.guests_max]:
            labels = [guest.namespace, guest.name, guest.uuid, guest.node]
            figures = {"cpus": guest.cpus, **guest.load._asdict()}
            for name, gauge in gauges.items():
                figure = figures[name.removeprefix("guest_")]
                if figure is not None:
                    gauge.add_metric(labels, figure)
        is_truncated = len(guests) > self.guests_max
        return [*gauges.values(), GaugeMetricFamily(GUESTS_TRUNCATED.name, GUESTS_TRUNCATED.meaning, is_truncated)]

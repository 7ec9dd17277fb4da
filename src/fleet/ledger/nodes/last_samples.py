"""What a removed node last reported. Its instances can be evacuated only while the ledger knows their storages."""

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from decimal import Decimal
from typing import Any

from sqlalchemy import Connection

from fleet.ledger.capacity import gpus
from fleet.ledger.db.statements import Record, Source, Sql
from fleet.model.hardware.gpu_report import ReportedUnit, Unit
from fleet.model.nodes.sample import SampleIn

KEEP = Sql("""
    UPDATE nodes SET last_sample = :last_sample,
        last_sample_at = (SELECT sample_at FROM node_metrics WHERE node_id = :node_id)
    WHERE id = :node_id
""")
READ = Sql("SELECT last_sample, {now} - last_sample_at AS age_us FROM nodes WHERE name = :name")


@dataclass(frozen=True, slots=True)
class LastSample:
    sample: SampleIn
    gpu_totals: Mapping[str, int]  # of the GPUs that are only counted, by MIG profile


def keep(conn: Connection, node: Record, capacity_row: Record | None) -> None:
    """Call this before the node's rows are deleted. A node that has sent no sample keeps its earlier one."""
    if capacity_row is None or node["metrics"] is None:
        return
    node_gpus = gpus.of_node(conn, node["id"])
    kept = {
        "metrics": {**json.loads(node["metrics"]), "storage": capacity_row["storage"]},
        "gpus": [asdict(unit.reported) for unit in node_gpus.units],
        "gpu_totals": {profile: pool.total for profile, pool in node_gpus.pools.items()},
    }
    KEEP.run(conn, node_id=node["id"], last_sample=json.dumps(kept))


def read(source: Source, name: str) -> LastSample | None:
    """None: the node was never removed with a sample. stored(0.4.0): it kept none, so that sample is lost."""
    row = READ.first(source, name=name)
    if row is None or row["last_sample"] is None:
        return None
    kept: dict[str, Any] = json.loads(row["last_sample"])
    units = [ReportedUnit(**{**unit, "unit": Unit(unit["unit"])}) for unit in kept["gpus"]]
    sample = SampleIn(
        node_name=name,
        metrics=kept["metrics"],
        age_seconds=Decimal(row["age_us"]) / 1_000_000,
        gpus=[unit for unit in units if unit.unit is Unit.CARD],
        mig_instances=[unit for unit in units if unit.unit is Unit.SLICE],
    )
    return LastSample(sample, kept["gpu_totals"])

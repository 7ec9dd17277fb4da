"""GPU helpers for ledger tests: cards, slices, nodes and bindings."""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from typing import Any

from fleet.ledger.db.database import Database
from fleet.model.hardware.gpu_inventory import GpuRequest, name_of
from fleet.model.hardware.gpu_report import ReportedUnit, Unit
from tests.support.ledger import fleet_setup
from tests.support.ledger.charge_requests import NodeAsk
from tests.support.services import placement_setup

A100 = "NVIDIA A100-SXM4-40GB"
H100 = "NVIDIA H100-SXM5-80GB"
_numbers = itertools.count(1)


def card(uuid: str = "", model: str = A100, **more: Any) -> ReportedUnit:
    return ReportedUnit(uuid=uuid or f"GPU-{next(_numbers)}", model=model, **{"mig_capable": True, **more})


def slice_of(parent: ReportedUnit | None, uuid: str = "", profile: str = "1g.10gb", **more: Any) -> ReportedUnit:
    return ReportedUnit(
        uuid=uuid or f"MIG-{next(_numbers)}",
        unit=Unit.SLICE,
        profile=profile,
        parent_gpu_uuid=parent.uuid if parent else "",
        **more,
    )


def node(
    db: Database,
    name: str = "",
    *,
    gpus: Sequence[ReportedUnit] | None = None,
    mig_instances: Sequence[ReportedUnit] | None = None,
    **declared: Any,
) -> int:
    """A node with plenty of everything but GPUs."""
    name = name or f"gpu-node-{next(_numbers)}"
    node_id = fleet_setup.register(db, name, **{"backend": "simulated", **declared})
    fleet_setup.publish(db, name, cpus=1000, gpus=gpus, mig_instances=mig_instances)
    return node_id


def ask(node_id: int, gpus: int = 1, kind: str = "", profile: str = "", **more: Any) -> NodeAsk:
    return fleet_setup.ask(node_id, gpus=GpuRequest(gpus, kind, profile), **more)


def bound(db: Database, node_id: int | None = None) -> dict[str, str]:
    """Return the holder of each bound unit, by unit uuid."""
    where = "" if node_id is None else " AND node_id = :node_id"
    statement = f"SELECT uuid, bound_to FROM node_gpus WHERE bound_to IS NOT NULL{where} ORDER BY uuid"
    found = fleet_setup.rows(db, statement, **({} if node_id is None else {"node_id": node_id}))
    return {row["uuid"]: row["bound_to"] for row in found}


def states(db: Database, node_id: int) -> dict[str, bool]:
    """Whether each known unit of a node is missing."""
    found = fleet_setup.rows(db, "SELECT uuid, missing FROM node_gpus WHERE node_id = :n ORDER BY uuid", n=node_id)
    return {row["uuid"]: bool(row["missing"]) for row in found}


def pool(db: Database, node_id: int, profile: str = "") -> tuple[int, int]:
    """Return the used and total count of a pool."""
    statement = "SELECT used, total FROM node_resources WHERE node_id = :node_id AND name = :name"
    (found,) = fleet_setup.rows(db, statement, node_id=node_id, name=name_of(profile))
    return found["used"], found["total"]


KINDS = ("cards", "slices", "counted cards", "counted slices")


def node_with(db: Database, name: str, kind: str, *, count: int) -> dict[str, Any]:
    """Add a roomy node with GPUs of one of the `KINDS`. Return the body of a request for one of them."""
    parent = card(mig_mode=True)
    declared = {"counted cards": {"gpu_count": count}, "counted slices": {"mig_profiles": {"1g.10gb": count}}}
    units = {
        "cards": {"gpus": [card() for _ in range(count)]},
        "slices": {"gpus": [parent], "mig_instances": [slice_of(parent) for _ in range(count)]},
    }
    fleet_setup.register(db, name, backend="simulated", **declared.get(kind, {}))
    fleet_setup.publish(db, name, **placement_setup.ROOM, **units.get(kind, {}))
    return {"gpus": 1, "gpu_profile": "1g.10gb"} if kind.endswith("slices") else {"gpus": 1}

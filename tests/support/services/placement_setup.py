"""Placement helpers on a real ledger: contexts, nodes, creates and concurrent changes."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from dataclasses import replace
from types import MappingProxyType
from typing import Any, Final

from sqlalchemy import Connection

from fleet import bootstrap
from fleet.config import load_settings
from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Batch, Insert, Sql
from fleet.ledger.records import operations
from fleet.ledger.records.access import namespaces
from fleet.ledger.records.control_plane import cluster_config
from fleet.model.access.actor import FLEET
from fleet.model.config.cluster_config import cluster_key, parse_cluster_value
from fleet.model.config.config_value import format_value
from fleet.model.request import InstanceRequest
from fleet.services.base.context import Context
from fleet.services.operations.creation.create import Created, create_instance, redirect
from fleet.services.scheduling.place import Refusal
from fleet.services.scheduling.reschedule import Chosen
from tests.support.ledger import fleet_setup
from tests.support.ledger.example_settings import state_example_settings

PLAIN: Final = {"CPU_OVERCOMMIT_RATIO": "1.0", "RAM_OVERCOMMIT_RATIO": "1.0", "DISK_OVERCOMMIT_RATIO": "1.0"}
ROOM: Final = {"cpus": 1000, "cpu_max_per_instance": 1000, "cpu_load_1": 0.0, "memory_mb": 2**20, "disk_gb": 1000}
SMALL: Final[Mapping[str, Any]] = MappingProxyType({})
Outcome = Created | Refusal

ANY_NODE = Sql("SELECT id FROM nodes LIMIT 1")
WALK_SECONDS = 60.0  # so that the outcome of a walk does not depend on the speed of the machine
PRESET = Insert("REPLACE INTO config (name, value, updated_at, updated_by) VALUES (:name, :value, {now}, '')")


def context(db: Database, **config: str) -> Context:
    """A process on this ledger with ratios of 1 and the examples' other settings, unless `config` says otherwise."""
    values = {**PLAIN, **{name.upper(): value for name, value in config.items()}}
    if ANY_NODE.first(db):
        for key, value in values.items():
            cluster_config.store(db, key, value, by=FLEET)
    else:
        db.unit(lambda conn: _preset(conn, values))
    state_example_settings(db)
    namespaces.ensure(db, fleet_setup.NAMESPACE)
    return process(db)


def _preset(conn: Connection, values: Mapping[str, str]) -> None:
    """Store settings in one round trip. Without nodes, there are no limits to compute again."""
    batch = Batch(conn)
    for key, value in values.items():
        PRESET.into(batch, name=cluster_key(key).name, value=format_value(parse_cluster_value(key, value)))
    batch.send()


def process(db: Database) -> Context:
    """A further process on a ledger that is configured already."""
    ctx = bootstrap.with_parts(load_settings(None, {}), db, lambda _wake: None, {})
    return replace(ctx, walk_seconds=WALK_SECONDS)


def node(
    db: Database,
    ctx: Context,
    name: str,
    labels: Mapping[str, str] | None = None,
    *,
    max_instances: int | None = None,
    **figures: Any,
) -> int:
    """A node with more room than any test takes."""
    namespaces.ensure(db, fleet_setup.NAMESPACE)
    declared = {"labels": dict(labels)} if labels else {}
    node_id = fleet_setup.register(db, name, max_instances=max_instances, **declared)
    fleet_setup.publish(db, name, config=ctx.configuration(), **{**ROOM, **figures})
    return node_id


def create(
    ctx: Context, body: Mapping[str, Any] = SMALL, namespace: str = fleet_setup.NAMESPACE, **more: Any
) -> Outcome:
    """One create, small unless the body says otherwise."""
    request = InstanceRequest.model_validate({"cpus": 1, "memory_mb": 64, **body, **more})
    return create_instance(ctx, namespace, request, by=FLEET)


def created(
    ctx: Context, body: Mapping[str, Any] = SMALL, namespace: str = fleet_setup.NAMESPACE, **more: Any
) -> Created:
    outcome = create(ctx, body, namespace, **more)
    assert isinstance(outcome, Created), outcome
    return outcome


def refused(outcome: Created | Chosen | Refusal) -> Refusal:
    assert isinstance(outcome, Refusal), outcome
    return outcome


def redirected(db: Database, ctx: Context, made: Created) -> str | None:
    """Its worker finds the node unfit, and gives the operation back."""
    leased = operations.lease(db, made.operation_id, "worker", 60)
    assert leased is not None
    return redirect(ctx, leased, "unfit")


def overtaken(ctx: Context, do: Callable[[], object]) -> Context:
    """The same context, with an action run once between its decision and its first attempt."""
    todo = [do]

    def fault(point: str) -> None:
        if point == "place_after_decide" and todo:
            todo.pop()()

    return replace(ctx, fault=fault)


def walk_of(db: Database, decision_id: str | None) -> list[dict[str, Any]]:
    """The tries that followed a decision, as they are stored."""
    (row,) = fleet_setup.rows(db, "SELECT walk FROM decisions WHERE id = :id", id=decision_id)
    found: list[dict[str, Any]] = json.loads(row["walk"])
    return found

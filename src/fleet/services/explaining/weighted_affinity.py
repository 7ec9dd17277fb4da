"""Finds instances that use weights, the deprecated form of tag affinity."""

from collections.abc import Iterator
from typing import Any

from fleet.ledger.db.database import Database
from fleet.ledger.records import instances
from fleet.ledger.records.instance_queries.instance_search import Position
from fleet.model.errors import InvalidRequest
from fleet.model.scheduling.affinity import parse_affinity


def find(db: Database) -> Iterator[dict[str, Any]]:
    """Yield existing instances, newest first. `mixed`: the weights differ in size, which is ignored."""
    cursor = None
    while page := instances.listing(db, None, 500, cursor):
        for view in page:
            given = view.request.get("affinity") or (view.request.get("metadata") or {}).get("affinity") or {}
            try:
                spec = parse_affinity(given)
            except InvalidRequest:
                continue  # stored(0.1.0-preview): builds before it took any `metadata.affinity`, which is the user's
            if spec.deprecated:
                sizes = {abs(weight) for weight in given.values() if weight}
                instance = {"uuid": view.uuid, "namespace": view.namespace, "name": view.name}
                yield {**instance, "affinity": given, "mapped_to": spec.form(), "mixed": len(sizes) > 1}
        cursor = Position(page[-1].created_at_us, page[-1].uuid)

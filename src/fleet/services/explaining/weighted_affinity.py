"""Finds instances that use weights, the deprecated form of tag affinity."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from fleet.ledger.db.database import Database
from fleet.ledger.records import instances
from fleet.model.affinity import parse_affinity
from fleet.model.errors import InvalidRequest


@dataclass(frozen=True, slots=True)
class Weighted:
    uuid: str
    namespace: str
    name: str
    affinity: Mapping[str, Any]
    mapped_to: Mapping[str, Any]
    mixed: bool  # the weights differ in size, which the mapping ignores


def find(db: Database) -> Iterator[Weighted]:
    """Yield the instances that are not deleted, newest first."""
    cursor = None
    while page := instances.listing(db, None, 500, cursor):
        for view in page:
            given = view.request.get("affinity") or (view.request.get("metadata") or {}).get("affinity") or {}
            try:
                spec = parse_affinity(given)
            except InvalidRequest:
                continue  # an older version accepted it, but it is not the weighted form
            if spec.deprecated:
                sizes = {abs(weight) for weight in given.values() if weight}
                yield Weighted(view.uuid, view.namespace, view.name, given, spec.form(), mixed=len(sizes) > 1)
        cursor = instances.Position(page[-1].created_at_us, page[-1].uuid)

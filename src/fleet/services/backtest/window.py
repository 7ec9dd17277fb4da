"""Reads the window of a back-test from the ledger."""

import json
from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final

from fleet.ledger.db.database import Database
from fleet.ledger.records.history import decisions, request_history
from fleet.model.errors import InvalidRequest, NotFound
from fleet.model.input_errors import invalid
from fleet.model.instances.request_traits import Role
from fleet.model.request import PlacementRequest, fields_with
from fleet.model.scheduling.backtest import BacktestRequest
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.formats.record import time_of_changes
from fleet.placement.seeded_random import SEED_MAX, name_hash
from fleet.services.explaining.decisions import ViewReader, readable_request
from fleet.simulation.backtest import history
from fleet.simulation.backtest.history import History, PastRequest, Resident
from fleet.simulation.scenario import SECOND_US

VIEWS: Final = 24  # from which the model learns what nodes measure
# These fields of a request make no difference to the model, and would only fill the cache.
UNUSED_FIELDS: Final = fields_with(Role.NONE, Role.LABEL)


@dataclass(frozen=True, slots=True, kw_only=True)
class Window:
    history: History  # its refused requests have no lifetimes yet
    ignored: Counter[str]  # keys of `history.IGNORED`
    decision_ids: Sequence[str]  # oldest first
    is_cut: bool  # the limit has left older requests out


def no_history() -> InvalidRequest:
    problem = "there is no history: the ledger has no request to create an instance from that time"
    return invalid("history_seconds", f"{problem} (it keeps requests for DECISIONS_RETENTION_DAYS)")


class RequestReader:
    """Parses equal requests once, and keeps one copy of them."""

    def __init__(self, nodes: Collection[str]) -> None:
        self._nodes = nodes
        self._known: dict[str, tuple[PlacementRequest | None, tuple[str, ...]]] = {}

    def read(self, body: dict[str, Any]) -> tuple[PlacementRequest | None, tuple[str, ...]]:
        """Return the request as the model places it, or None if it is unreadable, and its ignored features."""
        used = {field: value for field, value in body.items() if field not in UNUSED_FIELDS}
        text = json.dumps(used)
        if text not in self._known:
            request = readable_request(used)
            if request is None:
                self._known[text] = (None, ("unreadable",))
            else:
                features = tuple(history.ignored_features(request, self._nodes))
                self._known[text] = (history.as_modelled(request, self._nodes), features)
        return self._known[text]


def read(db: Database, asked: BacktestRequest, nodes: Collection[str], now_us: int) -> Window:
    """The window begins with its first request: retention may have deleted what came before."""
    since_us = now_us - asked.history_seconds * SECOND_US
    reader = RequestReader(nodes)
    claimants = request_history.claimants(db, since_us)
    ignored: Counter[str] = Counter()
    requests: list[PastRequest] = []
    decision_ids = []
    requested = set()
    seeds = set()
    starts_at_us = now_us
    is_cut = False
    for row in request_history.decisions_newest_first(db, since_us, now_us):
        body = json.loads(row.request_json)
        is_redirect = row.reason == "create" and body.get("instance") and not row.took_held_room
        if is_redirect or (row.code and row.was_admitted):  # another decision stands for this instance
            continue
        if row.code == "placement_busy":
            ignored[row.code] += 1
            continue
        if len(requests) == asked.limit:
            is_cut = True
            break
        request, features = reader.read(body)
        ignored.update(features)
        if request is None:
            continue
        if request.namespace in claimants or row.code in {"claim_exceeded", "quota_exceeded"}:
            ignored["claim"] += 1
        # The creates of a batch can share a seed. The model decides each alone, and would put them all on one node.
        seed = name_hash(row.id) & SEED_MAX if row.seed in seeds else row.seed
        seeds.add(row.seed)
        past = PastRequest(
            at_us=_answered_at_us(row),
            request=request,
            name=body.get("name", ""),
            seed=seed,
            ends_at_us=None if row.code else row.ends_at_us,
            deleting_us=row.ends_at_us - row.stops_at_us if row.ends_at_us and row.stops_at_us else 0,
            refusal=row.code,
        )
        requests.append(past)
        starts_at_us = row.created_at_us
        decision_ids.append(row.id)
        requested.add(row.instance_uuid)
    if not requests:
        raise no_history()
    ignored.update(request_history.later_changes(db, starts_at_us))
    past_requests = history.join_attempts(reversed(requests), ignored)
    residents = list(_residents(db, reader, starts_at_us, requested))
    return Window(
        history=History(starts_at_us=starts_at_us, ends_at_us=now_us, residents=residents, requests=past_requests),
        ignored=ignored,
        decision_ids=decision_ids[::-1],
        is_cut=is_cut,
    )


def _answered_at_us(row: request_history.PastDecision) -> int:
    """An admission counts from its commit, but a refusal from its view: a delete can commit before it is stored."""
    return min(row.created_at_us, time_of_changes(row.changes)) if row.changes else row.created_at_us


def _residents(db: Database, reader: RequestReader, since_us: int, requested: Collection[str]) -> Iterator[Resident]:
    for instance in request_history.instances_without_request(db, since_us):
        if instance.uuid in requested:  # it waited for capacity, and was admitted in the window
            continue
        size = {"cpus": max(1, instance.cpus), "memory_mb": max(1, instance.memory_mb), "disk_gb": instance.disk_gb}
        request, _ = reader.read({**json.loads(instance.request_json), **size, "metadata": None})
        yield Resident(
            at_us=instance.created_at_us,
            request=request or PlacementRequest.model_validate(size),
            node=instance.node,
            ends_at_us=instance.ends_at_us,
        )


def views_of(db: Database, window: Window) -> Iterator[FleetColumns]:
    """Yield what some decisions saw, evenly spread over the requests."""
    reader = ViewReader(db)
    last = len(window.decision_ids) - 1
    for position in sorted({last * step // (VIEWS - 1) for step in range(VIEWS)}):
        if row := decisions.get(db, window.decision_ids[position]):
            with suppress(NotFound):  # retention has deleted its base
                yield reader.load(row).frame

"""After a restore, the reconciler asks each node for its domains. `ledger/nodes/surveys.py` has the states.

| an instance is confirmed when                      | because                                                  |
|----------------------------------------------------|----------------------------------------------------------|
| its guest runs on its node, with no newer record   | an evacuation or a migration would have ended that guest |
| no survey is due, and no node has a rival          | the ledger has its node and its record                   |

So a dead node holds up no guest that runs, and none of its own: their evacuation needs only the other nodes.
"""

from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Final

from fleet.ledger.backup import loading
from fleet.ledger.db.database import Database
from fleet.ledger.db.row_by_row import chunks
from fleet.ledger.nodes import surveys
from fleet.ledger.nodes.surveys import Expectation, SurveyedNode, SurveyState
from fleet.ledger.records.instance_queries import identities
from fleet.model.domains.domain import Domain, DomainState
from fleet.model.domains.newer_record import is_later
from fleet.model.errors import Conflict, WorkerUnavailable
from fleet.model.nodes.node import NodeState
from fleet.services.base.context import Context
from fleet.services.operations.node.domain_search import PARALLEL_NODES
from fleet.services.operations.node.node_queries import ask_whole_domains
from fleet.telemetry import get_logger

POLL_SECONDS: Final = 5.0
ASKING_SECONDS: Final = 3.0  # no further nodes are asked afterwards, so that the reconciler keeps its lease
TRANSACTIONS_MAX: Final = 20  # in one round

_log = get_logger(__name__)


def begin(db: Database) -> None:
    db.unit(surveys.begin)
    loading.stamp(db)  # second, because the stamp ends the caution of `second_copies.py`


def advance(ctx: Context) -> None:
    db = ctx.database
    stamp = loading.read(db)
    if stamp.was_loaded:
        _log.warning("ledger.was_loaded", effect="guests boot again when the nodes have listed their domains")
        begin(db)
    elif stamp.is_due:
        loading.stamp(db)
    deadline = ctx.elapsed() + ASKING_SECONDS
    reachable = [node for node in surveys.unfinished(db) if node.state != NodeState.MISSING]
    reachable.sort(key=lambda node: node.survey is not SurveyState.DUE)
    for nodes in chunks(reachable, PARALLEL_NODES):
        with ThreadPoolExecutor(PARALLEL_NODES) as pool:
            answers = list(pool.map(partial(_domains_of, ctx), nodes))
        for node, domains in zip(nodes, answers, strict=True):
            if domains is not None:
                _record(db, node, domains)
        if ctx.elapsed() >= deadline:
            break
    surveys.confirm_rest(db, TRANSACTIONS_MAX)


def is_rival(domain: Domain, expected: Expectation) -> bool:
    """The ledger must be read after the domain, or an ordinary move could make the record look newer."""
    if not domain.owned or expected.is_charged or expected.is_recorded:
        return False
    is_unknown_guest = domain.state.holds_capacity and not expected.is_being_removed
    return is_unknown_guest or is_later(domain.record, expected.revision)


def _domains_of(ctx: Context, node: SurveyedNode) -> list[Domain] | None:
    try:
        return ask_whole_domains(ctx, node.node_id, node.name, measures=False)
    except (WorkerUnavailable, Conflict):
        return None


def _has_booted(domain: Domain) -> bool:
    return domain.state is DomainState.RUNNING or domain.paused_by is not None


def _record(db: Database, node: SurveyedNode, domains: list[Domain]) -> None:
    expectations = surveys.expectations(db, node.node_id, [domain.uuid for domain in domains])
    others = [other for other in surveys.unfinished(db) if other.node_id != node.node_id]
    with_rival_elsewhere = {uuid for other in others for uuid in other.rivals}
    rivals = []
    confirmed = []
    has_newer_record = False
    for domain in domains:
        expected = expectations.get(domain.uuid)
        if expected is None:
            rivals += identities.replaced_by(db, domain)
        elif is_rival(domain, expected):
            rivals.append(domain.uuid)
        elif expected.is_recorded and is_later(domain.record, expected.revision):
            has_newer_record = True  # its worker offers it
        elif expected.is_recorded and _has_booted(domain) and domain.uuid not in with_rival_elsewhere:
            confirmed.append(domain.uuid)
    surveys.record(db, node.node_id, rivals=rivals, confirmed=confirmed, is_open=bool(rivals) or has_newer_record)

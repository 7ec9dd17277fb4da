"""The guard of a claim's resources (`claims/resource_limits.py`). It runs after the charges are written."""

from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence

from sqlalchemy import Connection

from fleet.ledger.capacity import payer
from fleet.ledger.capacity.one_admission import Admission, Payment
from fleet.ledger.claims import claim_views, resource_limits
from fleet.ledger.db.statements import Record
from fleet.ledger.plan import AddCharge, Guards, Rollback
from fleet.model.capacity.admission import Refused, Stage
from fleet.model.capacity.payer import hard_resource_limits
from fleet.model.capacity.resources import DimensionFigure, figures_of_added

Exceeded = dict[Admission, tuple[DimensionFigure, ...]]


def check(conn: Connection, paid: Mapping[Admission, Payment]) -> Exceeded:
    """Raise `Rollback` if a growth exceeds a hard limit. Record and return the exceeded advisory limits."""
    by_claim = defaultdict(list)
    for admission, payment in paid.items():
        is_new = isinstance(admission.growth, AddCharge)
        if admission.supplied.holdings and (is_new or admission.added_resources):
            # An older charge may name a payer that has ended, but a limit limits the whole namespace.
            claim_uuid = payment.claim if is_new else claim_views.active(conn, admission.growth.namespace)
            if claim_uuid is not None:
                by_claim[claim_uuid].append(admission)
    claims = resource_limits.LOCK.all(conn, uuids=list(by_claim)) if by_claim else []
    limited = [claim for claim in claims if any(_is_limited(claim, admission) for admission in by_claim[claim["uuid"]])]
    held = resource_limits.held_by_each(conn, [claim["namespace"] for claim in limited]) if limited else {}
    exceeded: Exceeded = {}
    for claim in limited:
        exceeded |= _check_claim(conn, claim, held[claim["namespace"]], by_claim[claim["uuid"]])
    return exceeded


def _is_limited(claim: Record, admission: Admission) -> bool:
    return not _limits(claim, admission.plan.guards).keys().isdisjoint(admission.added_resources)


def _check_claim(conn: Connection, claim: Record, held: Counter[str], admissions: Sequence[Admission]) -> Exceeded:
    additions = [admission.added_resources for admission in admissions]
    used = held - sum(additions, Counter[str]())
    exceeded = {}
    for admission, added in zip(admissions, additions, strict=True):
        figures = figures_of_added(_limits(claim, admission.plan.guards), used, added)
        used += added
        over = tuple(figure for figure in figures if figure.exceeded)
        if not over:
            continue
        if admission.is_claim_hard:
            raise Rollback(Refused(admission.growth.node_id, Stage.CLAIM, figures))
        payer.record_overage(conn, admission.growth, over)
        exceeded[admission] = over
    return exceeded


def _limits(claim: Record, guards: Guards | None) -> dict[str, int]:
    limits = resource_limits.limits_of(claim)
    return hard_resource_limits(limits, guards.root_pool) if guards and guards.claim_hard else limits

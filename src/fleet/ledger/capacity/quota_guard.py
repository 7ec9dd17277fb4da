"""The guard of quotas (`claims/quotas.py`). It runs after the charges are written."""

from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence

from sqlalchemy import Connection

from fleet.ledger.capacity import payer
from fleet.ledger.capacity.one_admission import Admission, Payment
from fleet.ledger.claims import claim_views, quotas
from fleet.ledger.db.statements import Record
from fleet.ledger.plan import AddCharge, Guards, Rollback
from fleet.model.admission import Refused, Stage
from fleet.model.payer import hard_quotas, quota_figures
from fleet.model.resources import DimensionFigure

Exceeded = dict[Admission, tuple[DimensionFigure, ...]]


def check(conn: Connection, paid: Mapping[Admission, Payment]) -> Exceeded:
    """Raise `Rollback` if a growth exceeds a hard quota. Record and return the exceeded advisory quotas."""
    by_claim = defaultdict(list)
    for admission, payment in paid.items():
        if admission.supplied.holdings and admission.added_resources:
            # An older charge may name a payer that has ended, but a quota limits the whole namespace.
            is_new = isinstance(admission.growth, AddCharge)
            claim = payment.claim if is_new else claim_views.active(conn, admission.growth.namespace)
            if claim is not None:
                by_claim[claim].append(admission)
    exceeded: Exceeded = {}
    for claim in sorted(by_claim):
        exceeded |= _check_claim(conn, claim, by_claim[claim])
    return exceeded


def _check_claim(conn: Connection, uuid: str, admissions: Sequence[Admission]) -> Exceeded:
    claim = quotas.LOCK.first(conn, uuid=uuid)
    if claim is None:
        return {}
    added = sum((admission.added_resources for admission in admissions), Counter[str]())
    limits_of_each = [_limits(claim, admission.plan.guards) for admission in admissions]
    limited = {name: limit for limits in limits_of_each for name, limit in limits.items() if name in added}
    used = Counter(quotas.use(conn, claim["namespace"], limited)) - added
    exceeded = {}
    for admission, limits in zip(admissions, limits_of_each, strict=True):
        figures = quota_figures(limits, used, admission.added_resources)
        used += admission.added_resources
        over = tuple(figure for figure in figures if figure.exceeded)
        if not over:
            continue
        if admission.is_claim_hard:
            raise Rollback(Refused(admission.growth.node_id, Stage.CLAIM, figures))
        payer.record_overage(conn, admission.growth, over)
        exceeded[admission] = over
    return exceeded


def _limits(claim: Record, guards: Guards | None) -> dict[str, int]:
    limits = quotas.limits_of(claim)
    return hard_quotas(limits, guards.root_pool) if guards and guards.claim_hard else limits

"""The guard of quotas (`claims/quotas.py`). It runs after the charges are written."""

from collections import Counter, defaultdict
from collections.abc import Sequence
from dataclasses import replace

from sqlalchemy import Connection

from fleet.ledger.capacity import payer
from fleet.ledger.capacity.one_admission import Admission
from fleet.ledger.claims import claim_charges, claim_views, quotas
from fleet.ledger.plan import AddCharge, Rollback
from fleet.model.admission import Refused, Stage


def check(conn: Connection, admitted: Sequence[Admission]) -> None:
    """Raise `Rollback` if a growth exceeds a hard quota. Over an advisory one, record events."""
    by_claim = defaultdict(list)
    for admission in admitted:
        if admission.holdings and admission.added_resources:
            # An older charge may name a payer that has ended, but a quota limits the whole namespace.
            is_new = isinstance(admission.growth, AddCharge)
            claim = admission.claim if is_new else claim_views.active(conn, admission.growth.namespace)
            if claim is not None:
                by_claim[claim].append(admission)
    for claim in sorted(by_claim):
        _check_claim(conn, claim, by_claim[claim])


def _check_claim(conn: Connection, uuid: str, admissions: Sequence[Admission]) -> None:
    claim = claim_charges.LOCK.first(conn, uuid=uuid)
    if claim is None or not claim["covers"]:
        return
    added = sum((admission.added_resources for admission in admissions), Counter[str]())
    limits = {name: limit for name, limit in quotas.limits_of(claim).items() if name in added}
    used = Counter(quotas.use(conn, claim["namespace"], limits)) - added
    for admission in admissions:
        figures = quotas.figures(limits, used, admission.added_resources)
        used += admission.added_resources
        over = tuple(figure for figure in figures if figure.exceeded)
        if not over:
            continue
        if admission.guards is not None and admission.guards.claim_hard:
            raise Rollback(Refused(admission.growth.node_id, Stage.CLAIM, figures))
        payer.record_overage(conn, admission.growth, over)
        admission.result = replace(admission.result, over_claim=admission.result.over_claim + over)

"""The dry run of a request that adds or changes a data disk."""

from dataclasses import replace

from fleet.services.base.context import Context
from fleet.services.explaining.explain import explain_request
from fleet.services.operations.disk_requests import ChangingDisk, DiskRequest, check
from fleet.services.scheduling import reschedule
from fleet.services.scheduling.disk_admission import disk_refusal, growth_request
from fleet.services.scheduling.place import Refusal


def foresee(
    ctx: Context, uuid: str, namespace: str | None, wanted: DiskRequest, *, names_nodes: bool
) -> ChangingDisk | Refusal:
    """Return or raise what `change_disk` would, but without an operation."""
    checked = check(ctx.database, uuid, namespace, wanted)
    if not checked.grows:
        return checked.answer(None)
    current = reschedule.subject(ctx, uuid)
    request, added = growth_request(ctx, current, checked.data_disks)
    explanation = explain_request(ctx, request, None, added)
    if explanation.decision.refused:
        return disk_refusal(ctx, current, request, Refusal.of(explanation.decision), names_nodes=names_nodes)
    if denial := explanation.charged_to["refuses"]:
        extra = {"failing_stage": explanation.charged_to["payer"]}
        return Refusal(denial["code"], denial["detail"], transient=True, extra=extra)
    return replace(checked.answer(None), warnings=tuple(explanation.warnings))

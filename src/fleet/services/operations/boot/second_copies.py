"""The gate before a guest boots, while a restored ledger may have it on the wrong node (`ledger/nodes/surveys.py`).

| finding                                    | a start, a create or an evacuation | other work that boots the guest |
|--------------------------------------------|------------------------------------|---------------------------------|
| a node has a rival                         | fails                              | fails                           |
| the guest was deleted and recreated        | fails                              | fails                           |
| an import has replaced the adopted guest   | fails                              | fails                           |
| the adopted guest that it replaces runs    | fails; an evacuation waits         | fails                           |
| another node has not answered              | waits                              | fails                           |
| the reconciler has not seen the load yet   | waits                              | fails                           |

A rebuild of the ledger skips an instance with an open operation, so nothing waits for the rebuild. The gate reads only
the ledger, so no silent node delays it.
"""

from typing import Final, NamedTuple

from fleet.ledger import takeovers
from fleet.ledger.backup import loading
from fleet.ledger.db.database import Database
from fleet.ledger.nodes import surveys
from fleet.ledger.nodes.surveys import SurveyState
from fleet.ledger.plan import Plan
from fleet.ledger.records import operations
from fleet.ledger.records.instance_queries import identities
from fleet.ledger.records.instances import InstanceView
from fleet.model.lifecycle import InstanceState, OperationState, Origin
from fleet.model.operations.operation import WorkResult
from fleet.model.operations.waits import WAITS_FOR_SURVEY, DiskWait
from fleet.services.operations.engine.held_operation import HeldOperation

RETRY_SECONDS: Final = 3.0
NOT_ASKED: Final = f"{WAITS_FOR_SURVEY}: sf-reconciler must first ask the nodes which guests they have"


class Objection(NamedTuple):
    reason: str
    is_final: bool  # only the admin can end it


def objection_to_boot(db: Database, instance: InstanceView, *, starts: bool = True) -> Objection | None:
    """Without `starts`, the guest only gets a domain."""
    if loading.read(db).was_loaded:
        return Objection(NOT_ASKED, is_final=False)
    if replaced := takeovers.why_replaced(db, instance):
        return Objection(replaced, is_final=True)
    held_off = takeovers.why_held_off(db, instance) if starts else None
    if held_off:
        return Objection(held_off, is_final=True)
    lacks_guest = instance.state in {InstanceState.LOST, InstanceState.ERROR}
    if lacks_guest and (successor := identities.successor(db, instance.uuid)):
        problem = f"the guest was recreated as instance {successor}, and must not run twice"
        return Objection(f"{problem}; run `fleet instance delete {instance.uuid}`", is_final=True)
    if not surveys.is_unconfirmed(db, instance.uuid):
        return None
    unfinished = surveys.unfinished(db)
    others = [node for node in unfinished if node.node_id != instance.node_id]
    # A rival on its own node is its successor, or else its own domain, which a rebuild has just recorded there.
    may_have_successor = lacks_guest or instance.origin is Origin.ADOPTED
    for node in unfinished if may_have_successor else others:
        if instance.uuid in node.rivals:
            problem = f"node {node.name} has a newer copy of the guest than the ledger knows, as after a restore"
            remedy = "the admin can record that with `fleet ctl rebuild-ledger`, or evacuate that node if it is dead"
            return Objection(f"{problem}; {remedy}", is_final=True)
    for node in others:
        if node.survey is SurveyState.DUE:
            problem = f"node {node.name} has not said whether it has the guest"
            remedy = f"the admin can bring it back, or switch it off and run `fleet node evacuate {node.name} --fenced`"
            return Objection(f"{WAITS_FOR_SURVEY}: {problem}; {remedy}", is_final=False)
    return None


def wait(operation: HeldOperation, reason: str) -> WorkResult:
    """The wait uses up no attempt, and records an event only when its reason changes."""
    stored = operations.get(operation.db, operation.leased.uuid)
    is_new = stored is None or stored.error != reason
    event = operation.event("operation waits", "warning", kind=str(operation.leased.kind), error=reason)
    plan = Plan(events=(event,) if is_new else ())
    operation.commit(
        plan,
        OperationState.PENDING,
        error=reason,
        waits_for=DiskWait.SURVEY,
        retry_seconds=RETRY_SECONDS,
        counted=False,
    )
    return WorkResult.WAITS

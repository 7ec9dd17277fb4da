"""What a busy worker must know about operations before it leases them. A wake-up carries only a uuid."""

from typing import Annotated, Final

from pydantic import Field

from fleet.ledger.records.queue import backlog
from fleet.model.lifecycle import OperationKind
from fleet.model.operations.operation import FORCED, OperationGroup
from fleet.services.base.calls import Id, NodeScope, node_call

UUIDS_MAX: Final = 500


@node_call("operation.groups")
def groups(scope: NodeScope, uuids: Annotated[list[Id], Field(max_length=UUIDS_MAX)]) -> dict[str, OperationGroup]:
    """Return the group of each operation, by uuid. Those of other nodes are left out."""
    found = {}
    for row in backlog.describe(scope.db, uuids):
        if scope.allows(row["node_id"]):
            is_forced_stop = row["kind"] == OperationKind.STOP and row["step"] == FORCED
            urgent = row["kind"] == OperationKind.DELETE or is_forced_stop
            found[row["uuid"]] = OperationGroup(row["namespace"], urgent)
    return found

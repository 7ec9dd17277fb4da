"""A CD-ROM that a node cannot get keeps no guest off (`agent/boot/cdroms.py`).

The ledger then shows its drive as empty.
"""

from typing import Annotated, Final

from pydantic import Field

from fleet.ledger.capacity import charges
from fleet.ledger.plan import Plan
from fleet.ledger.records import cdroms
from fleet.ledger.records.instances import InstanceChange
from fleet.model.errors import OperationLeaseLost
from fleet.model.lifecycle import OperationKind
from fleet.model.virtual_hardware import DRIVE_COUNT, with_cdrom
from fleet.services.base.calls import Id
from fleet.services.operations.engine.held_operation import HeldOperation, Text, operation_call
from fleet.services.operations.engine.submit import TRIES_MAX, submit

MISSING: Final = "disc is missing, so its drive is empty"


@operation_call("cdroms.missing", *OperationKind)
def eject(
    operation: HeldOperation, drive: Annotated[int, Field(ge=1, le=DRIVE_COUNT)], image_id: Id, error: Text
) -> None:
    uuid = operation.instance_uuid
    for _ in range(TRIES_MAX):
        instance = operation.instance()
        # Not only the instance's own node: the destination of a move fetches the CD-ROM before the guest arrives.
        if instance is None or charges.on_node(operation.db, uuid, operation.leased.node_id) is None:
            raise OperationLeaseLost
        if cdroms.inserted_ids(operation.db, uuid).get(drive) != image_id:
            return
        name = dict(enumerate(instance.cdroms, start=1)).get(drive, "")
        emptied = InstanceChange(uuid=uuid, revision=instance.revision, cdroms=with_cdrom(instance.cdroms, drive, ""))
        plan = Plan(
            changes=(emptied,),
            cdroms=(cdroms.Loaded(instance_uuid=uuid, drive=drive, image_id=None),),
            events=(operation.event(MISSING, "warning", drive=drive, image=name, error=error),),
        )
        if submit(operation.ctx, plan):
            return

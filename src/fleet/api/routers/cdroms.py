"""`/instances/{uuid}/cdroms`."""

from typing import Annotated

from fastapi import Path
from pydantic import Field
from starlette.responses import Response

from fleet.api.access import needs
from fleet.api.dependencies import CallerDep, ContextDep, InstancePath
from fleet.api.dry_run import takes_dry_run
from fleet.api.expected_body import NOTHING_EXPECTED, ExpectedBody
from fleet.api.routers.instances import OPERATION, accepted_response
from fleet.api.routing import make_router
from fleet.model.access.permissions import Permission
from fleet.model.body_problems import StrictModel
from fleet.model.expected_values import Expected
from fleet.model.request import Name
from fleet.model.virtual_hardware import DRIVE_COUNT
from fleet.services.operations.changes.change_cdrom import change_cdrom

router = make_router("instances", "/instances")

DrivePath = Annotated[int, Path(ge=1, le=DRIVE_COUNT, description="A guest boots from drive 1")]


class InsertBody(StrictModel):
    """In `expected`, the `image` of an empty drive is null."""

    image: Name = Field(description="A registered ISO")
    expected: Expected = Field(default_factory=dict)


@router.put("/{uuid}/cdroms/{drive}", operation_id="instance_cdrom_insert", **OPERATION)
@needs(Permission.CHANGE_DRIVES)
@takes_dry_run
def insert(ctx: ContextDep, caller: CallerDep, uuid: InstancePath, drive: DrivePath, body: InsertBody) -> Response:
    """Put an ISO into a drive, in place of its CD-ROM. A sleeping guest wakes for this.

    A running guest without drives gets them at its next start. The operation then ends with the step `next_start`.
    """
    accepted = change_cdrom(ctx, uuid, caller.home, drive, body.image, expected=body.expected, by=caller.by)
    return accepted_response(accepted)


@router.delete("/{uuid}/cdroms/{drive}", operation_id="instance_cdrom_eject", **OPERATION)
@needs(Permission.CHANGE_DRIVES)
@takes_dry_run
def eject(
    ctx: ContextDep, caller: CallerDep, uuid: InstancePath, drive: DrivePath, body: ExpectedBody = NOTHING_EXPECTED
) -> Response:
    """Empty a drive, even if the guest has locked its tray. A sleeping guest wakes for this.

    `expected` may have the drive's `image`.
    """
    return accepted_response(change_cdrom(ctx, uuid, caller.home, drive, None, expected=body.expected, by=caller.by))

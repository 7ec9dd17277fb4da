"""Fetching a guest's CD-ROMs into its node's image cache.

| a CD-ROM that cannot be had                                  | consequence                                |
|--------------------------------------------------------------|--------------------------------------------|
| for a create, an insert, a boot from it, or a live migration | the operation fails, and nothing changes   |
| for any other boot, a wake-up, or a move of a stopped guest  | the ledger ejects it, and an event says so |
"""

from typing import Final

from fleet.agent.engine.attempt import OperationAttempt
from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.domains.driver_errors import Fault, HypervisorError, file_errors
from fleet.model.image import Image
from fleet.services.operations.boot import missing_cdroms

PATIENCE_SECONDS: Final = 120.0  # for all CD-ROMs of a guest that waits for its boot


def fetch(attempt: OperationAttempt, *cdroms: Image | None) -> None:
    for cdrom in filter(None, cdroms):
        attempt.download(cdrom)


def fetch_for_running_guest(attempt: OperationAttempt, spec: DomainSpec) -> None:
    """The guest may be reading its CD-ROM, so only its owner takes that away."""
    for drive, cdrom in enumerate(spec.cdroms, start=1):
        try:
            fetch(attempt, cdrom)
        except HypervisorError as error:
            if error.fault is Fault.CANCELLED:
                raise
            remedy = f"or move the guest without it, after `fleet instance cdrom eject {spec.uuid} --drive {drive}`"
            raise HypervisorError(
                error.fault, f"{error.detail}; {remedy}", transient=error.transient, by_request=error.by_request
            ) from error


def fetch_or_eject(attempt: OperationAttempt, spec: DomainSpec, seconds: float = PATIENCE_SECONDS) -> DomainSpec:
    """Return `spec` with the CD-ROMs that the node has."""
    if not any(spec.cdroms):
        return spec
    deadline = attempt.worker.monotonic() + seconds
    has_waited = False

    def gives_up() -> bool:
        nonlocal has_waited
        has_waited = True
        attempt.worker.free_slot()
        return attempt.worker.monotonic() >= deadline or attempt.cancelled()

    for drive, cdrom in enumerate(spec.cdroms, start=1):
        if cdrom is None:
            continue
        try:
            with file_errors("the image cache cannot be used"):
                attempt.driver.fetch_image(cdrom, attempt.progress, gives_up)
        except HypervisorError as error:
            problem = error.detail
            if error.fault is Fault.CANCELLED:
                if attempt.is_interrupted():
                    raise
                problem = f"its download did not end within {seconds:g} s"
            attempt.call(missing_cdroms.eject, drive, cdrom.id, problem)
            spec = spec.with_cdrom(drive, None)
    if has_waited:
        attempt.take_slot()
        attempt.renew_lease()
    return spec

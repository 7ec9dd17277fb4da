"""The errors of a node's hypervisor driver and of its storage pools."""

from collections.abc import Iterator
from contextlib import contextmanager
from enum import StrEnum

from fleet.model.errors import FleetError
from fleet.model.operations.progress import Cancelled


class Fault(StrEnum):
    UNREACHABLE = "unreachable"
    TIMED_OUT = "timed_out"
    REFUSED = "refused"
    NO_SUCH_DOMAIN = "no_such_domain"
    DOMAIN_DIFFERS = "domain_differs"
    STATE_UNREADABLE = "state_unreadable"
    DISK_LOCKED = "disk_locked"  # by another process, or by a dead host until its lease on the storage ends
    DISK_IN_USE = "disk_in_use"  # the guest has not released it
    HARDWARE_CHANGED = "hardware_changed"  # the host lacks the guest's cores or pages; others may do
    DEVICE_MISSING = "device_missing"  # its address is empty, or holds another kind of device
    UNFINISHED = "unfinished"  # `install_disk` can no longer be taken back, and is not complete yet
    STILL_RUNNING = "still_running"  # the guest has not shut down in its time, and keeps its power
    CANCELLED = "cancelled"


class HypervisorError(FleetError):
    """A driver call failed, possibly after it took effect.

    `transient`: a retry may succeed. `by_request`: the cause is what a tenant asked for, not a fault of the node.
    """

    code = "hypervisor_failed"

    def __init__(self, fault: Fault, detail: str, *, transient: bool | None = None, by_request: bool = False) -> None:
        self.fault = fault
        self.by_request = by_request
        self.transient = fault in {Fault.UNREACHABLE, Fault.TIMED_OUT} if transient is None else transient
        # The text can quote a file name or an image server. The API refuses a NUL or a surrogate.
        detail = detail.replace("\0", "?").encode(errors="replace").decode()
        super().__init__(detail, fault=str(fault), transient=self.transient)


class StorageOffline(Exception):
    """Its text names the storage and the cause."""


def refused(detail: str) -> HypervisorError:
    return HypervisorError(Fault.REFUSED, detail)


def still_running() -> HypervisorError:
    return HypervisorError(Fault.STILL_RUNNING, "the guest did not shut down in its time", by_request=True)


def unfit_request(detail: str) -> HypervisorError:
    return HypervisorError(Fault.REFUSED, detail, by_request=True)


def raise_if_cancelled(cancelled: Cancelled) -> None:
    if cancelled():
        raise HypervisorError(Fault.CANCELLED, "cancelled")


@contextmanager
def file_errors(problem: str, fault: Fault = Fault.REFUSED, *, transient: bool | None = None) -> Iterator[None]:
    """Convert an OSError to a HypervisorError that names the file."""
    try:
        yield
    except OSError as error:
        if transient is None and isinstance(error, TimeoutError):  # the next attempt waits for the storage
            transient = True
        raise HypervisorError(fault, f"{problem}: {error.filename}: {error.strerror}", transient=transient) from error

"""How a worker reaches the files of disk snapshots. Errors are those of a driver, so handlers treat both alike."""

from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from typing import Protocol
from urllib.parse import urlencode

from fleet.agent.base.api_client import NodeApiClient
from fleet.model.domains.driver_errors import Fault, HypervisorError, unfit_request
from fleet.model.errors import ApiUnavailable, Conflict, DatabaseUnavailable, Forbidden, InvalidRequest
from fleet.model.operations.operation import LeasedOperation
from fleet.model.snapshots.disk_snapshot import VARIABLES
from fleet.services.base.calls import ControlPlane, NodeScope
from fleet.services.disk_snapshots.pieces import Sent
from fleet.services.operations.engine.held_operation import Lease
from fleet.services.operations.snapshots import snapshot_pieces
from fleet.services.operations.snapshots.snapshot_pieces import PartUpload
from fleet.services.operations.snapshots.snapshot_transfers import open_variables, read_range


class StoreAccess(Protocol):
    def write_piece(self, upload: PartUpload, offset: int, piece: bytes) -> None:
        """Raises the errors of a node call, so that the caller can repeat it after an outage."""

    def read_back(self, upload: PartUpload, sent: Sent, report: Callable[[int], None]) -> str:
        """Return the stored file's SHA-256. `report` gets the bytes read so far. Errors are as for `write_piece`."""

    def download_variables(self, leased: LeasedOperation) -> Iterator[bytes]: ...

    def read_range(self, leased: LeasedOperation, disk_name: str, file_id: str, span: range) -> bytes:
        """Read from one of the `DiskFiles`. Its errors still need `transfer_errors`, so that a caller can repeat it."""


@contextmanager
def transfer_errors() -> Iterator[None]:
    """Neither kind of error counts against the node."""
    try:
        yield
    except (Conflict, Forbidden, InvalidRequest) as error:
        raise unfit_request(error.detail) from error
    except DatabaseUnavailable as error:
        raise HypervisorError(Fault.UNREACHABLE, error.public_message, by_request=True) from error


@dataclass(frozen=True, slots=True)
class StoreOverApi:
    control: NodeApiClient

    def write_piece(self, upload: PartUpload, offset: int, piece: bytes) -> None:
        with self.control.transfer("PUT", _upload_path(upload, "pieces", offset=offset), [piece], len(piece)):
            pass

    def read_back(self, upload: PartUpload, sent: Sent, report: Callable[[int], None]) -> str:
        path = _upload_path(upload, "read-back", size=sent.size_bytes, blake3=sent.blake3)
        for line in self.control.transfer_lines(path):
            report(line["read_bytes"])
            if line["sha256"]:
                return str(line["sha256"])
        raise ApiUnavailable("the API has ended a read-back early")

    def download_variables(self, leased: LeasedOperation) -> Iterator[bytes]:
        with transfer_errors(), self.control.transfer("GET", _path(leased, VARIABLES)) as pieces:
            yield from pieces

    def read_range(self, leased: LeasedOperation, disk_name: str, file_id: str, span: range) -> bytes:
        path = _path(leased, f"disks/{disk_name}/files/{file_id}")
        return self.control.fetch(f"{path}&offset={span.start}&count={len(span)}")


def _upload_path(upload: PartUpload, action: str, **parameters: str | int) -> str:
    query = urlencode({"lease": upload.lease.number, "second": upload.is_second, **parameters})
    return f"operations/{upload.lease.uuid}/snapshot/{upload.part}/{action}?{query}"


def _path(leased: LeasedOperation, part: str) -> str:
    return f"operations/{leased.uuid}/snapshot/{part}?lease={leased.number}"


@dataclass(frozen=True, slots=True)
class StoreOnThisHost:
    """For a worker without a token, such as that of simulated nodes. It must prove the sharing as an API does."""

    control: NodeScope

    def write_piece(self, upload: PartUpload, offset: int, piece: bytes) -> None:
        snapshot_pieces.write_piece(self.control, upload, offset, piece)

    def read_back(self, upload: PartUpload, sent: Sent, report: Callable[[int], None]) -> str:
        for step in snapshot_pieces.read_back(self.control, upload, sent):
            report(step.read_bytes)
        return step.sha256

    def download_variables(self, leased: LeasedOperation) -> Iterator[bytes]:
        with transfer_errors(), closing(open_variables(self.control, Lease(leased.uuid, leased.number))) as file:
            yield from file

    def read_range(self, leased: LeasedOperation, disk_name: str, file_id: str, span: range) -> bytes:
        lease = Lease(leased.uuid, leased.number)
        return read_range(self.control, lease, disk_name=disk_name, file_id=file_id, span=span)


def store_access(control: ControlPlane) -> StoreAccess:
    if isinstance(control, NodeApiClient):
        return StoreOverApi(control)
    assert isinstance(control, NodeScope)
    return StoreOnThisHost(control)

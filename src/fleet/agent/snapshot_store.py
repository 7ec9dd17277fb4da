"""How a worker reaches the files of disk snapshots. Errors are those of a driver, so handlers treat both alike."""

from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from typing import Protocol

from fleet.agent.api_client import NodeApiClient, is_http_url
from fleet.config import Settings
from fleet.model.driver_errors import Fault, HypervisorError, unfit_request
from fleet.model.errors import Conflict, DatabaseUnavailable, Forbidden, InvalidRequest
from fleet.model.operation import LeasedOperation
from fleet.services.base.calls import ControlPlane, NodeScope
from fleet.services.operations.engine.held_operation import Lease
from fleet.services.operations.snapshots.snapshot_transfers import LeasedUpload, open_download, read_range


class StoreAccess(Protocol):
    @property
    def control(self) -> ControlPlane:
        """Runs node calls in a process that has the store."""

    def upload(self, leased: LeasedOperation, part: str, size_bytes: int, pieces: Iterable[bytes]) -> None: ...

    def download(self, leased: LeasedOperation, part: str) -> Iterator[bytes]: ...

    def read_range(self, leased: LeasedOperation, disk_name: str, sha256: str, span: range) -> bytes:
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

    def upload(self, leased: LeasedOperation, part: str, size_bytes: int, pieces: Iterable[bytes]) -> None:
        with transfer_errors(), self.control.transfer("PUT", _path(leased, part), pieces, size_bytes):
            pass

    def download(self, leased: LeasedOperation, part: str) -> Iterator[bytes]:
        with transfer_errors(), self.control.transfer("GET", _path(leased, part)) as pieces:
            yield from pieces

    def read_range(self, leased: LeasedOperation, disk_name: str, sha256: str, span: range) -> bytes:
        path = _path(leased, f"disks/{disk_name}/files/{sha256}")
        return self.control.fetch(f"{path}&offset={span.start}&count={len(span)}")


def _path(leased: LeasedOperation, part: str) -> str:
    return f"operations/{leased.uuid}/snapshot/{part}?lease={leased.number}"


@dataclass(frozen=True, slots=True)
class StoreOnThisHost:
    """For a worker without a token, such as that of simulated nodes. It must prove the sharing as an API does."""

    control: NodeScope

    def upload(self, leased: LeasedOperation, part: str, size_bytes: int, pieces: Iterable[bytes]) -> None:
        with transfer_errors(), closing(LeasedUpload(self.control, Lease(leased.uuid, leased.number), part)) as upload:
            for piece in pieces:
                upload.write(piece)
            upload.finish()

    def download(self, leased: LeasedOperation, part: str) -> Iterator[bytes]:
        with transfer_errors(), closing(open_download(self.control, Lease(leased.uuid, leased.number), part)) as file:
            yield from file

    def read_range(self, leased: LeasedOperation, disk_name: str, sha256: str, span: range) -> bytes:
        lease = Lease(leased.uuid, leased.number)
        return read_range(self.control, lease, disk_name=disk_name, sha256=sha256, span=span)


def store_access(settings: Settings, control: ControlPlane, node: str) -> StoreAccess:
    """`node` is empty for a worker of several nodes."""
    if isinstance(control, NodeApiClient):
        return StoreOverApi(control)
    # A worker that has DATABASE_URL starts with any API_URL.
    if node and settings.node_token_file and settings.api_urls and all(map(is_http_url, settings.api_urls)):
        return StoreOverApi(NodeApiClient(settings))
    assert isinstance(control, NodeScope)
    return StoreOnThisHost(control)

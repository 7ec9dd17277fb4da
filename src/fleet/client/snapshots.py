"""`client.snapshots`."""

import hashlib
import os
import tempfile
from collections.abc import Callable
from pathlib import Path

from fleet.client import waiting
from fleet.client.errors import UnexpectedResponse
from fleet.client.instances import InstanceReference, instance_path, reference_of
from fleet.client.records import Operation, Snapshot
from fleet.client.routes import segment, without_none
from fleet.client.session import Session, StrPath
from fleet.client.waiting import DISK_WAIT_SECONDS, OnPoll

SnapshotReference = str | Snapshot


class Snapshots:
    def __init__(self, session: Session) -> None:
        self._session = session

    def create(self, instance: InstanceReference, *, name: str | None = None) -> Snapshot:
        """Begin to copy an instance's disk to the control plane. The guest keeps running."""
        accepted = self._session.request("POST", f"{instance_path(instance)}/snapshots", without_none(name=name))
        return self.get(accepted["uuid"])

    def wait(
        self, snapshot: Snapshot, timeout: float = DISK_WAIT_SECONDS, on_poll: OnPoll[Operation] = None
    ) -> Snapshot:
        """Return the snapshot once it is ready. A `WaitError` has the uuid of its instance."""
        waiting.for_operation(self._session, snapshot.operation_id, timeout, on_poll, name=snapshot.instance_name)
        return self.get(snapshot)

    def get(self, snapshot: SnapshotReference, *, namespace: str | None = None) -> Snapshot:
        """The admin needs `namespace` if several namespaces use the name."""
        return Snapshot.of(self._session.get(_path(snapshot), namespace=namespace))

    def delete(self, snapshot: SnapshotReference, *, namespace: str | None = None) -> None:
        self._session.request("DELETE", _path(snapshot), query={"namespace": namespace})

    def export(
        self, snapshot: SnapshotReference, file: StrPath, on_progress: Callable[[int], object] | None = None
    ) -> None:
        """Download a qcow2 file, which appears only if its SHA-256 is right. `on_progress` gets the bytes so far."""
        found = self.get(snapshot)
        target = Path(file)
        digest = hashlib.sha256()
        with tempfile.TemporaryDirectory(dir=target.parent, prefix=f".{target.name}.") as folder:
            draft = Path(folder, "disk")
            draft.touch(mode=0o600)  # a disk holds its guest's secrets
            with draft.open("wb") as output:

                def write(chunk: bytes) -> None:
                    output.write(chunk)
                    digest.update(chunk)
                    if on_progress:
                        on_progress(output.tell())

                self._session.download(f"{_path(found)}/disk", write)
                output.flush()
                os.fsync(output.fileno())
            if digest.hexdigest() != found.sha256:
                problem = f"its SHA-256 is {digest.hexdigest()}, not {found.sha256}"
                raise UnexpectedResponse(f"snapshot {found.name} is damaged: {problem}")
            draft.replace(target)

    def list(
        self, *, instance: InstanceReference | None = None, namespace: str | None = None, limit: int | None = None
    ) -> list[Snapshot]:
        """List snapshots, newest first."""
        reference = None if instance is None else reference_of(instance)
        found = self._session.iterate("/snapshots", instance=reference, namespace=namespace, limit=limit)
        return [Snapshot.of(document) for document in found]


def _path(snapshot: SnapshotReference) -> str:
    return f"/snapshots/{segment(snapshot.uuid if isinstance(snapshot, Snapshot) else snapshot)}"

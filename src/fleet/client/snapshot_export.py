"""Joining the files of a disk that is stored as increments. Its libraries are imported only for such an export."""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, BinaryIO

from fleet.client.routes import with_query
from fleet.client.session import Session
from fleet.disk_stream.chain import Chain
from fleet.disk_stream.qcow2_writer import Qcow2Writer
from fleet.disk_stream.stored_file import StoredFile


class ChainExport:
    def __init__(self, session: Session, snapshot_path: str, disk: str) -> None:
        self._session = session
        self._snapshot_path = snapshot_path
        self._disk = disk

    def write(self, output: BinaryIO, on_progress: Callable[[int, int], object]) -> None:
        """Write one whole qcow2, or raise DamagedDisk. `on_progress` gets the blocks that are done, and all."""
        stored = self._session.get(f"{self._snapshot_path}/files", disk=self._disk)
        chain = Chain([self._file(file) for file in stored["chain"]], self._file(stored["sums"]))
        total_blocks = chain.count_blocks()
        writer = Qcow2Writer(chain.disk_bytes, output.write)
        for done_blocks, (index, block) in enumerate(chain.blocks(), 1):
            writer.write_block(index, block)
            on_progress(done_blocks, total_blocks)
        header = writer.finish()
        output.seek(0)
        output.write(header)

    def _file(self, described: Mapping[str, Any]) -> StoredFile:
        return StoredFile(described["size_bytes"], described["sha256"], partial(self._read_range, described["id"]))

    def _read_range(self, file_id: str, offset: int, count: int) -> bytes:
        query = {"disk": self._disk, "offset": offset, "count": count}
        pieces: list[bytes] = []
        self._session.download(with_query(f"{self._snapshot_path}/files/{file_id}", query), pieces.append)
        return b"".join(pieces)

"""A file as the body of a request."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

from fleet.client.errors import InvalidArgument, reason
from fleet.client.transport import CHUNK_BYTES


@dataclass(frozen=True, slots=True)
class FileBody:
    """The first `size` bytes of a file in chunks. A retry can iterate over it again."""

    path: Path
    size: int
    on_chunk: Callable[[], object] = lambda: None

    def __iter__(self) -> Iterator[bytes]:
        try:
            with self.path.open("rb") as file:
                while left := self.size - file.tell():
                    chunk = file.read(min(CHUNK_BYTES, left))
                    if not chunk:
                        raise InvalidArgument(f"{self.path} became shorter while it was read")
                    yield chunk
                    self.on_chunk()
        except OSError as error:  # urllib3 would take it for a failure of the connection
            raise InvalidArgument(f"{self.path} cannot be read: {reason(error)}") from None

"""Local files in which sf-resources tells the node's other processes what it has learnt from Ceph."""

import json
import time
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from uuid import uuid4


@dataclass(frozen=True, slots=True)
class Note:
    path: Path
    subject: str  # the settings for which it holds
    valid_seconds: float

    def read(self) -> Any | None:
        """None: it is missing, damaged, too old, or about other settings."""
        with suppress(OSError, ValueError, TypeError):
            subject, written_at, content = json.loads(self.path.read_bytes())
            if subject == self.subject and abs(time.time() - written_at) < self.valid_seconds:
                return content
        return None

    def write(self, content: object) -> None:
        """On a full disk, the old note expires, and its readers ask Ceph themselves."""
        temporary = self.path.with_name(f".{uuid4()}.new")
        with suppress(OSError):
            try:
                temporary.write_text(json.dumps([self.subject, time.time(), content]))
                temporary.replace(self.path)
            finally:
                temporary.unlink(missing_ok=True)

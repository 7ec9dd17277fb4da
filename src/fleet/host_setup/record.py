"""What fleet has set up on this host. Only that is taken back when its entry disappears."""

import json
import os
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Final, Self

FILE: Final = "var/lib/sf-hardware/record.json"  # outside /var/lib/sf, which the daemons can write


@dataclass
class SetupRecord:
    page_sizes_kb: list[int] = field(default_factory=list)
    functions: dict[str, list[str]] = field(default_factory=dict)  # by card; after a boot, sysfs no longer has them

    @classmethod
    def read(cls, root: Path) -> Self:
        file = root / FILE
        return cls(**json.loads(file.read_text())) if file.exists() else cls()

    def write(self, root: Path) -> None:
        file = root / FILE
        if not self.page_sizes_kb and not self.functions:
            file.unlink(missing_ok=True)
            return
        file.parent.mkdir(parents=True, exist_ok=True)
        temporary = file.with_suffix(".draft")
        with temporary.open("w") as opened:
            json.dump(asdict(self), opened)
            opened.flush()
            os.fsync(opened.fileno())
        temporary.replace(file)

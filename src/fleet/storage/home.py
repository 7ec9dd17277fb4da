"""A guest's home: the folder INSTANCES_PATH/UUID, which has its small files wherever its disks are.

The UEFI variables say how the root disk boots, so they are not here but in that disk's `GuestVolumes.folder`.
The pool `default` uses the same folder, so the home is shared, set aside and deleted with the guest's volumes there.
"""

import os
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from fleet.storage.files import make_folder, rename_durably, write_once

CONSOLE_LOG: Final = "console.log"
VARIABLES: Final = "nvram.fd"
TPM_STATE: Final = "tpm.state"  # beside the variables
RESCUE_SEED: Final = "rescue.iso"


@dataclass(frozen=True, slots=True)
class GuestHome:
    """The methods raise OSError."""

    folder: Path
    seed_name: str = "seed.iso"

    @property
    def seed(self) -> Path:
        return self.folder / self.seed_name

    @property
    def console(self) -> Path:
        return self.folder / CONSOLE_LOG

    @property
    def rescue_variables(self) -> Path:
        return self.folder / "rescue.fd"

    def delete_rescue(self) -> None:
        self.rescue_variables.unlink(missing_ok=True)
        (self.folder / RESCUE_SEED).unlink(missing_ok=True)

    def create(self, seed: bytes) -> None:
        """Files of an earlier attempt stay."""
        make_folder(self.folder)
        write_once(self.seed, lambda path: path.write_bytes(seed))
        with suppress(FileExistsError):  # libvirt would create a log that only root can read
            self.console.touch(exist_ok=False)

    def replace_seed(self, seed: bytes) -> None:
        temporary = self.seed.with_suffix(".new")
        with temporary.open("wb") as file:
            file.write(seed)
            file.flush()
            os.fsync(file.fileno())
        rename_durably(temporary, self.seed)

    def is_bare(self) -> bool:
        """Whether it has only a seed, console logs and empty markers, because the guest's disks are elsewhere."""
        if not self.seed.exists():
            return False
        others = (path for path in self.folder.iterdir() if path != self.seed and not path.match("console.*"))
        return all(path.is_file() and not path.stat().st_size for path in others)

    def occupied_blocks(self) -> int:
        """This includes the guest's disks in `default`."""
        return sum(entry.stat().st_blocks for entry in os.scandir(self.folder))

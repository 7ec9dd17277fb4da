"""borg and restic, as the peers of an incremental snapshot."""

import itertools
import os
import resource
import subprocess
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from fleet.model.base.units import GIB
from tests import provision
from tests.support.guests.data_guest import SECONDS_MAX, changed_blocks, data_blocks, write_raw


@dataclass(frozen=True)
class Tool:
    """A backup program, which gets the disk as a sparse raw file. That spares it QEMU and the network."""

    name: str
    need: provision.Need
    create: Sequence[str]  # arguments
    back_up: Sequence[str]  # arguments; {} stands for the number of the backup


_BORG = ("create", "--sparse", "--chunker-params=fixed,65536", "--compression=zstd,3", "--files-cache=disabled", "::{}")
TOOLS = (
    # Which hash is faster depends on the processor.
    Tool("borg with SHA-256", provision.BORG, ("init", "--encryption=none"), _BORG),
    Tool("borg with BLAKE2", provision.BORG, ("init", "--encryption=authenticated-blake2"), _BORG),
    Tool("restic", provision.RESTIC, ("init",), ("backup", "--force")),
)


@contextmanager
def after_first_backups(disk_gb: int, data_mb: int) -> Iterator[Callable[[], dict[str, float]]]:
    """Yield a function that changes 1 % of the data, and returns the processor seconds of each tool's next backup."""
    provision.provide((provision.BORG, provision.RESTIC))
    programs = {}
    for tool in TOOLS:
        found = provision.find(tool.need)
        if isinstance(found, provision.Missing):
            print(f"  {tool.name} is not measured: {found}")
        else:
            programs[tool] = found.path
    numbers = itertools.count()

    with tempfile.TemporaryDirectory(prefix="fleet-backups-") as folder:
        raw = Path(folder, "disk.raw")

        def back_up() -> dict[str, float]:
            number = next(numbers)
            write_raw(raw, disk_gb * GIB, changed_blocks(data_mb, seed=number) if number else data_blocks(data_mb))
            seconds = {}
            for tool, program in programs.items():
                arguments = [argument.format(number) for argument in tool.back_up]
                seconds[tool.name] = _processor_seconds([program, *arguments, raw], Path(folder, tool.name))
            return seconds

        for tool, program in programs.items():
            home = Path(folder, tool.name)
            home.mkdir()
            _processor_seconds([program, *tool.create], home)
        back_up()
        yield back_up


def _processor_seconds(command: Sequence[str | Path], home: Path) -> float:
    repository = str(home / "repository")
    environment = {
        "PATH": os.environ["PATH"],
        "HOME": str(home),
        "BORG_REPO": repository,
        "BORG_PASSPHRASE": "benchmark",
        "RESTIC_REPOSITORY": repository,
        "RESTIC_PASSWORD": "benchmark",
    }
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.run(command, env=environment, check=True, capture_output=True, timeout=SECONDS_MAX)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime

"""The record of the lab that `./dev lab up` keeps for this checkout."""

import json
from dataclasses import asdict, dataclass
from pathlib import Path

import psutil

from tests.deploy.roots import REPOSITORY
from tests.deploy.site import PrivateNetwork
from tests.lab.lab import NAMES, Lab

KEPT = REPOSITORY / ".lab.json"


@dataclass(frozen=True, kw_only=True)
class KeptLab:
    pid: int
    folder: Path
    stage: str

    def attach(self) -> Lab:
        return Lab(PrivateNetwork(self.folder, NAMES))

    def to_json(self) -> str:
        return json.dumps(asdict(self), default=str)


def kept_lab() -> KeptLab | None:
    """None also if the record has outlived its lab, for example through a reboot."""
    try:
        record = json.loads(KEPT.read_text())
        is_alive = "tests.lab" in psutil.Process(record["pid"]).cmdline()
    except (FileNotFoundError, psutil.NoSuchProcess):
        return None
    return KeptLab(pid=record["pid"], folder=Path(record["folder"]), stage=record["stage"]) if is_alive else None

"""Each reconciler reports on its own host, which may be no node, and which has the database and the backups."""

import threading
from collections.abc import Mapping, Sequence
from pathlib import PurePath
from typing import Final, Protocol

from fleet.ledger.checks import host_health
from fleet.ledger.db.database import Database
from fleet.ledger.records.control_plane import summaries
from fleet.telemetry import get_logger, logged_errors

REPORT_SECONDS: Final = 60

_log = get_logger(__name__)


class Meter(Protocol):
    def read(self, further_paths: Sequence[str], /) -> Mapping[str, int | str | bool]:
        """Return the metrics of `model/nodes/host_health.py`."""


def run(db: Database, host: str, meter: Meter, stop: threading.Event) -> None:
    while not stop.is_set():
        with logged_errors(_log, "host.not_reported"):
            report(db, host, meter)
        stop.wait(REPORT_SECONDS)


def report(db: Database, host: str, meter: Meter) -> None:
    """The ledger knows the folders of one host. The other hosts have the same, or lack them."""
    folders = []
    data_folder = host_health.data_folder(db)
    if data_folder:
        folders.append(str(PurePath(data_folder)))
    backup = summaries.get(db, summaries.Subject.BACKUP)
    if backup:
        folders.append(str(PurePath(backup.body["path"]).parent))
    host_health.report(db, host, meter.read(folders))

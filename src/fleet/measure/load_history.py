"""A day of the load of a node and its guests, in files on the node. sf-resources writes them, and the worker reads.

Each file is a ring with one record for each minute of the day: the minute's Unix time, then the figures, with NaN for
an unknown one. So a file is bounded, a minute costs one small write, and a stale record is known by its time.
The file of a guest that has left stays until all its records are stale, because the guest may have migrated.
"""

import math
import os
import struct
import time
from collections import defaultdict
from collections.abc import Callable, Sequence
from pathlib import Path
from statistics import fmean
from typing import TYPE_CHECKING, Final

from fleet.measure.load_meter import WINDOW_SECONDS_MAX
from fleet.model.nodes.load import CPU_DIGITS, GUEST_FRACTIONS, NODE_FRACTIONS, GuestLoad, NodeUse

if TYPE_CHECKING:  # the worker reads the history, and starts sooner without the meters
    from fleet.measure.sample import NodeSample

FOLDER: Final = "load-history"  # in BLOBS_PATH; records with other figures need another name
NODE_FILE: Final = "node-use"  # the others are named by uuid
GUEST_FIGURES: Final = GuestLoad._fields.index("reached_bits")  # a mean of bits would say nothing
MINUTE: Final = 60
TEN_MINUTES: Final = 600
HOUR: Final = 3600
DAY: Final = 86_400

Figures = Sequence[float | None]


class LoadHistory:
    def __init__(self, blobs_path: str, node: str, clock: Callable[[], float] = time.time) -> None:
        self._folder = Path(blobs_path, FOLDER, node)
        self._clock = clock
        self._recorded_at = -math.inf

    def record(self, sample: "NodeSample") -> None:
        """Give its figures to each minute whose middle has passed since the last sample."""
        now = self._clock()
        since = self._recorded_at if now - self._recorded_at <= WINDOW_SECONDS_MAX else now
        self._recorded_at = now
        self._folder.mkdir(parents=True, exist_ok=True)
        if "domains" not in sample.failed:
            kept = {NODE_FILE, *(domain.uuid for domain in sample.domains)}
            for file in self._folder.iterdir():
                if file.name not in kept and file.stat().st_mtime < now - DAY:
                    file.unlink()
        for minute in range(round(since / MINUTE), round(now / MINUTE)):
            _write(self._folder / NODE_FILE, minute * MINUTE, NodeUse.of(sample.metrics))
            for uuid, load in sample.guest_loads.items():
                _write(self._folder / uuid, minute * MINUTE, load[:GUEST_FIGURES])

    def of_guest(self, uuid: str) -> dict[str, list[Figures]]:
        """Each point is the start of its period, followed by a `GuestLoad`. Periods without a record are left out."""
        return self._read(uuid, GUEST_FIGURES, GUEST_FRACTIONS)

    def of_node(self) -> dict[str, list[Figures]]:
        """Like `of_guest`, with a `NodeUse`."""
        return self._read(NODE_FILE, len(NodeUse._fields), NODE_FRACTIONS)

    def _read(self, name: str, figures: int, fractions: int) -> dict[str, list[Figures]]:
        try:
            content = (self._folder / name).read_bytes()
        except FileNotFoundError:
            content = b""
        layout = _layout(figures)
        whole_bytes = len(content) - len(content) % layout.size  # a full disk can cut the last record
        now = self._clock()
        records = [record for record in layout.iter_unpack(content[:whole_bytes]) if now - DAY < record[0] <= now]
        last_hour = [record for record in records if record[0] > now - HOUR - MINUTE]
        return {
            "minutes": _means(last_hour, MINUTE, fractions)[-HOUR // MINUTE :],
            "ten_minutes": _means(records, TEN_MINUTES, fractions)[-DAY // TEN_MINUTES :],
        }


def _layout(figures: int) -> struct.Struct:
    return struct.Struct(f"<q{figures}d")


def _write(file: Path, start: int, figures: Figures) -> None:
    record = _layout(len(figures)).pack(start, *(math.nan if figure is None else figure for figure in figures))
    descriptor = os.open(file, os.O_WRONLY | os.O_CREAT, 0o600)
    try:
        os.pwrite(descriptor, record, start % DAY // MINUTE * len(record))
    finally:
        os.close(descriptor)


def _means(records: Sequence[Sequence[float]], seconds: int, fractions: int) -> list[Figures]:
    periods = defaultdict(list)
    for start, *figures in records:
        periods[start - start % seconds].append(figures)
    points: list[Figures] = []
    for start, rows in sorted(periods.items()):
        columns = list(zip(*rows, strict=True))
        first = [_mean(column, CPU_DIGITS) for column in columns[:fractions]]
        points.append([start, *first, *map(_mean, columns[fractions:])])
    return points


def _mean(figures: Sequence[float], digits: int | None = None) -> float | None:
    known = [figure for figure in figures if math.isfinite(figure)]
    return round(fmean(known), digits) if known else None

"""The descent of a disk: the disks whose data it has inherited, and for which times.

A snapshot is part of a disk's history if it was taken within one of the spans of its descent. The spans name no
snapshot, so they stay true when one is deleted.

| a disk that comes from                  | has after its own span                                     |
|-----------------------------------------|------------------------------------------------------------|
| an image: a create or a rebuild         | nothing                                                    |
| a snapshot: a create or a restore       | the descent of that snapshot's disk, until it was taken    |
| a fork                                  | the descent of its source, until the copy                  |
| a restore of only some disks            | what the restored and the other disks both descend from    |
"""

from dataclasses import dataclass, replace
from typing import Final

SPANS_MAX: Final = 32  # the oldest are dropped; an operator can still choose their snapshots


@dataclass(frozen=True, slots=True, kw_only=True)
class Span:
    """The disk of one instance during some time."""

    instance_uuid: str
    after_us: int = 0
    until_us: int | None = None  # inclusive; None: it still has that disk
    is_certain: bool = True  # False: a restore that fleet has no record of may have discarded some of this data

    def covers(self, instance_uuid: str, moment_us: int) -> bool:
        is_over = self.until_us is not None and moment_us > self.until_us
        return instance_uuid == self.instance_uuid and moment_us > self.after_us and not is_over


Descent = tuple[Span, ...]  # the newest first


def new_disk(instance_uuid: str, after_us: int = 0, inherited: Descent = ()) -> Descent:
    return (Span(instance_uuid=instance_uuid, after_us=after_us), *inherited)[:SPANS_MAX]


def unknown(instance_uuid: str, earlier: Descent = ()) -> Descent:
    """Any snapshot of the instance may be the right one, and else one of the `earlier` descent."""
    spans = (Span(instance_uuid=instance_uuid), *earlier)
    return tuple(replace(span, is_certain=False) for span in spans[:SPANS_MAX])


def until(descent: Descent, moment_us: int) -> Descent:
    """Return what a copy that is made at this moment inherits."""
    newest, *older = descent
    return (replace(newest, until_us=moment_us), *older)


def mixed(of_root: Descent, of_others: Descent) -> Descent:
    """Return what disks of two origins inherit together.

    Only a snapshot in both descents is free of rejected data. The root disk's other snapshots are the last resort.
    """
    overlaps = (_overlap(span, other) for span in of_root for other in of_others)
    common = [span for span in overlaps if span is not None]
    last_resort = [replace(span, is_certain=False) for span in of_root if span not in common]
    return tuple(dict.fromkeys([*common, *last_resort]))


def before(descent: Descent, moment_us: int) -> Descent:
    """Return the part of a descent that is older than this moment."""
    parts = (_overlap(span, replace(span, until_us=moment_us - 1)) for span in descent)
    return tuple(span for span in parts if span is not None)


def _overlap(first: Span, second: Span) -> Span | None:
    after_us = max(first.after_us, second.after_us)
    until_us = min((span.until_us for span in (first, second) if span.until_us is not None), default=None)
    if first.instance_uuid != second.instance_uuid or (until_us is not None and until_us <= after_us):
        return None
    return replace(first, after_us=after_us, until_us=until_us, is_certain=first.is_certain and second.is_certain)


def certain_after(descent: Descent, moment_us: int) -> Descent:
    """Whatever a disk comes from, the snapshots that are taken from now on are its own."""
    newest = descent[0]
    if newest.is_certain:
        return descent
    return new_disk(newest.instance_uuid, moment_us, until(descent, moment_us))

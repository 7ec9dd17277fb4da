"""The descent of a disk: the disks whose data it has inherited, and for which times.

A snapshot is part of a disk's history if it was taken within one of the spans of its descent. The spans name no
snapshot, so they stay true when one is deleted.

| a disk that comes from                  | has after its own span                                     |
|-----------------------------------------|------------------------------------------------------------|
| an image: a create or a rebuild         | nothing                                                    |
| a snapshot: a create or a restore       | the descent of that snapshot's disk, until it was taken    |
| a fork                                  | the descent of its source, until the copy                  |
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


def certain_after(descent: Descent, moment_us: int) -> Descent:
    """Whatever a disk comes from, the snapshots that are taken from now on are its own."""
    newest = descent[0]
    if newest.is_certain:
        return descent
    return new_disk(newest.instance_uuid, moment_us, until(descent, moment_us))

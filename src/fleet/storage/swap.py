"""Replacing several disks of a guest, all or none, although they lie in several pools.

A swap has a `Staging` of one name in each pool. It holds the new parts, and a copy of the intent. Renaming the first of
these copies commits the swap. No part is replaced before all copies are renamed, so a node that reaches only some of
the pools can decide from those. It leaves a receipt there, and a node that reaches the other pools follows that
decision. `hypervisor/libvirt/disks/restore.py` has the steps.
"""

import json
from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass
from enum import StrEnum
from typing import Final, NamedTuple

from fleet.model.disks import DEFAULT_POOL, ROOT, Disk, disks_from_json
from fleet.storage.listings import shared_listings
from fleet.storage.pool import GuestVolumes, Staging

_PREPARED: Final = "prepared.json"
_COMMITTED: Final = "committed.json"

Versions = Mapping[str, int | None]  # each part's `Staging.current_version` when the swap began


class Outcome(StrEnum):
    COMPLETED = "completed"
    ABANDONED = "abandoned"


@dataclass(frozen=True, slots=True, kw_only=True)
class Intent:
    disks: tuple[Disk, ...]
    definition: str | None  # of a new domain on these disks; None: there is no domain to change
    replaced: Mapping[str, Versions]  # by pool
    obsolete: Versions  # the parts to remove from the root disk's pool


class _Part(NamedTuple):
    staging: Staging
    name: str
    version: int | None  # in the intent


@dataclass(frozen=True, slots=True)
class DiskSwap:
    """Its methods raise OSError. All but `stage` and `commit` can be repeated."""

    name: str
    volumes: Mapping[str, GuestVolumes]  # by pool

    @shared_listings(anew=True)
    def versions(self, pool: str, parts: Iterable[str]) -> Versions:
        return {part: self._staging(pool).current_version(part) for part in parts}

    def stage(self, intent: Intent, locations: Mapping[str, Mapping[str, str]]) -> None:
        """`locations` says where the new parts are, by pool and part. They must be durable."""
        for staging in self._default_first():
            staging.begin(_PREPARED, json.dumps(asdict(intent)).encode())
        for pool, parts in locations.items():
            for part, location in parts.items():
                self._staging(pool).add(part, location)

    def commit(self) -> None:
        """It fails if another worker has removed a part of the swap while this one stalled."""
        for staging in reversed(self._default_first()):  # the order of `remove`, so that it fails at once
            staging.rename_record(_PREPARED, _COMMITTED)

    def finish_commit(self) -> None:
        for staging in self._having(_PREPARED):
            staging.rename_record(_PREPARED, _COMMITTED)

    @shared_listings(anew=True)
    def is_committed(self) -> bool:
        if self._has_receipt(Outcome.ABANDONED):
            return False
        return self._has_receipt(Outcome.COMPLETED) or bool(self._having(_COMMITTED))

    def leave_receipt(self, outcome: Outcome) -> None:
        for staging in self._reached().values():
            staging.leave_receipt(outcome)

    @shared_listings(anew=True)
    def intent(self) -> Intent | None:
        """None: the swap has only just begun, or is nearly removed."""
        copies = (staging.read_record(name) for name in (_PREPARED, _COMMITTED) for staging in self._default_first())
        content = next((copy for copy in copies if copy is not None), None)
        if content is None:
            return None
        fields = json.loads(content)
        return Intent(
            disks=disks_from_json(fields["disks"]),
            definition=fields["definition"],
            replaced=fields["replaced"],
            obsolete=fields["obsolete"],
        )

    def replace_parts(self, intent: Intent) -> None:
        for part in self._targets(intent):
            part.staging.install(part.name)

    @shared_listings(anew=True)
    def remove_obsolete(self, intent: Intent) -> None:
        for part in self._obsolete(intent):
            part.staging.delete_current(part.name)

    def remove(self) -> None:
        """The commit goes first: with it, a staged part that is missing would pass for installed."""
        for staging in self._having(_COMMITTED):
            staging.rename_record(_COMMITTED, _PREPARED)
        for staging in reversed(self._default_first()):
            staging.remove()

    @shared_listings(anew=True)
    def has_replaced_any(self, intent: Intent) -> bool:
        return not all(part.staging.has(part.name) for part in self._targets(intent))

    @shared_listings(anew=True)
    def would_lose_data(self, intent: Intent, *, has_memory: bool) -> bool:
        """Whether a part that the swap has yet to destroy was written since, or belongs to a guest with memory."""
        waiting = [part for part in self._targets(intent) if part.staging.has(part.name)]
        for part in (*waiting, *self._obsolete(intent)):
            version = part.staging.current_version(part.name)
            if version is not None and (has_memory or version != part.version):
                return True
        return False

    def _has_receipt(self, outcome: Outcome) -> bool:
        return any(staging.has_receipt(outcome) for staging in self._default_first())

    def _targets(self, intent: Intent) -> list[_Part]:
        return [
            _Part(staging, name, version)
            for pool, staging in self._reached().items()
            for name, version in intent.replaced[pool].items()
        ]

    def _obsolete(self, intent: Intent) -> list[_Part]:
        root = next((disk for disk in intent.disks if disk.name == ROOT), None)
        if root is None or root.pool not in self._reached():
            return []
        return [_Part(self._staging(root.pool), name, version) for name, version in intent.obsolete.items()]

    def _reached(self) -> dict[str, Staging]:
        """On another node, a pool of the same name may be another storage."""
        return {pool: self._staging(pool) for pool in self.volumes if self._staging(pool).exists()}

    def _having(self, record: str) -> list[Staging]:
        return [staging for staging in map(self._staging, self.volumes) if staging.read_record(record) is not None]

    def _default_first(self) -> list[Staging]:
        """That staging leads to the others, also in a pool that the domain does not use yet."""
        return [self._staging(pool) for pool in sorted(self.volumes, key=lambda pool: (pool != DEFAULT_POOL, pool))]

    def _staging(self, pool: str) -> Staging:
        return self.volumes[pool].staging(self.name)


def swaps_in(volumes: Mapping[str, GuestVolumes]) -> list[DiskSwap]:
    names = {name for in_pool in volumes.values() for name in in_pool.staging_names()}
    return [DiskSwap(name, volumes) for name in sorted(names)]

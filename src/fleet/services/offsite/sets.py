"""A set is one run's copy: a snapshot in restic's words. Its tags describe it, so a listing reads no file.

| tag            | says                                                                                       |
|----------------|--------------------------------------------------------------------------------------------|
| `fleet`        | fleet has written it; fleet never touches other snapshots of the repository                |
| `set=NAME`     | its name, which is its time in UTC; restic's id changes                                    |
| `ledger=ID`    | whose set it is; a fleet that was installed anew has another id                            |
| `format=rNNNN` | the format of its ledger                                                                   |
| `snapshots=N`  | how many disk snapshots it has                                                             |
| `complete`     | restic has read every file; added afterwards, because restic also stores a partial result  |
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from typing import Any, Final

from fleet.model.errors import Conflict, NotFound
from fleet.services.offsite.restic import Restic

OURS: Final = "fleet"
COMPLETE: Final = "complete"


@dataclass(frozen=True, slots=True, kw_only=True)
class OffsiteSet:
    name: str
    restic_id: str
    taken_at: datetime
    host: str
    ledger_id: str
    ledger_format: str
    snapshot_count: int
    is_complete: bool
    paths: Sequence[str]

    def __str__(self) -> str:
        return f"the set {self.name} from {self.host} (snapshots: {self.snapshot_count})"

    def path_of(self, file_name: str) -> str:
        return next(path for path in self.paths if path.endswith(f"/{file_name}"))

    def require_readable(self, newest_format: str) -> None:
        if self.ledger_format > newest_format:
            problem = f"set {self.name} has ledger format {self.ledger_format}"
            raise Conflict(f"{problem}, and this release knows only up to {newest_format}; use the one that wrote it")


def name_at(moment: datetime) -> str:
    return f"{moment:%Y%m%dT%H%M%SZ}"


def tags_of_new(began: datetime, ledger_id: str, ledger_format: str, snapshot_count: int) -> list[str]:
    name = name_at(began)
    return [OURS, f"set={name}", f"ledger={ledger_id}", f"format={ledger_format}", f"snapshots={snapshot_count}"]


def of_series(ledger_id: str) -> str:
    """Return restic's selection of the complete sets of one ledger."""
    return f"--tag={OURS},ledger={ledger_id},{COMPLETE}"


def listing(restic: Restic) -> list[OffsiteSet]:
    """Newest first."""
    restic.require_repository()
    return _read(restic)


def mark_complete(restic: Restic, name: str) -> OffsiteSet:
    """The result has an outdated `restic_id`."""
    made = choose(_read(restic), name)
    restic.add_tag(made.restic_id, COMPLETE)
    return replace(made, is_complete=True)


def _read(restic: Restic) -> list[OffsiteSet]:
    described = [snapshot for snapshot in restic.snapshots(OURS) if "set" in _values(snapshot)]
    return sorted(map(_from_restic, described), key=lambda found: found.taken_at, reverse=True)


def choose(known: Sequence[OffsiteSet], name: str | None) -> OffsiteSet:
    """Return the set with this name, or else the newest complete one."""
    for candidate in known:
        is_wanted = candidate.name == name if name else candidate.is_complete
        if is_wanted:
            return candidate
    if not name:
        raise NotFound("the off-site repository has no complete set")
    others = ", ".join(candidate.name for candidate in known) or "none"
    raise NotFound(f"the off-site repository has no set {name!r}; it has {others}")


def _values(snapshot: Mapping[str, Any]) -> dict[str, str]:
    return dict(tag.split("=", 1) for tag in snapshot["tags"] if "=" in tag)


def _from_restic(snapshot: Mapping[str, Any]) -> OffsiteSet:
    values = _values(snapshot)
    return OffsiteSet(
        name=values["set"],
        restic_id=snapshot["id"],
        taken_at=datetime.fromisoformat(snapshot["time"]).astimezone(UTC),
        host=snapshot["hostname"],
        ledger_id=values["ledger"],
        ledger_format=values["format"],
        snapshot_count=int(values["snapshots"]),
        is_complete=COMPLETE in snapshot["tags"],
        paths=snapshot["paths"],
    )

"""Conceals other guests in what a caller with a tag reads about its own. The ledger has filtered the rows already.

| a guest's record can have                           | the caller gets                                      |
|-----------------------------------------------------|------------------------------------------------------|
| an event about another instance, such as a fork     | no event                                             |
| the instance or snapshot that its disks came from   | no such field                                        |
| a uuid, or the name of its successor, in a sentence | `(hidden)`, together with a name before the uuid     |
| the use of the namespace or of a node               | the sentence or the event without that figure        |

Whatever the caller reaches stays. Nothing here looks a hidden object up, so no answer depends on whether one exists.
"""

import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final, TypeVar

from fleet.ledger.db.database import Database
from fleet.ledger.records import instances, reached
from fleet.ledger.records.events import EventView
from fleet.ledger.records.instances import InstanceView
from fleet.model.access.reach import Reach
from fleet.model.conditions.condition import Condition
from fleet.model.operations.operation import OperationView
from fleet.names import SYSTEM
from fleet.services.access.caller import Caller
from fleet.services.scheduling import redaction

C = TypeVar("C", bound=Condition)

HIDDEN: Final = "(hidden)"
_NAME: Final = r"[A-Za-z0-9](?:[\w.-]*[A-Za-z0-9])?"
_UUID: Final = r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}"
_REFERENCE: Final = re.compile(
    rf"(?:{_NAME}/)?{_NAME} \((?P<named>{_UUID})\)"
    rf"|(?P<bare>{_UUID})"
    # The sentences of `takeovers.why_replaced` and `second_copies.objection_to_boot`. Stored ones keep this form.
    rf"|(?<=instance )(?:(?P<namespace>{_NAME})/)?(?P<name>{_NAME})(?= has replaced this|, and must not run twice)"
)
_USE: Final = (
    (re.compile(r" \(limit [^,()]+, used [^,()]+, requested [^,()]+\)"), ""),  # of `walk_events.no_capacity`
    (re.compile(r" use [\d.]+ GiB"), " use too much"),  # of `disk_snapshots.limits`
)

_SUBJECTS: Final = ("instance", "fork")
_OF_OWN_SNAPSHOT: Final = {"instance snapshot requested", "instance snapshot taken", "snapshot left the rotation"}
# By the field that has a uuid: the fields that go with it.
_ORIGINS: Final = {
    "forked_from": ("forked_from",),
    "taken_of": ("taken_of", "taken_of_name"),
    "snapshot": ("snapshot", "name"),
}
_OWN_IDS: Final = {"operation", "decision", "session", "snapshot", "gpu", "gpu_uuids", "bound_uuids", "unbound_uuids"}
# `data_lost` can name the snapshot of another guest.
_LEFT_OUT: Final = {"claim", "claim_dimensions", "dimensions", "data_lost", "used_bytes"}


@dataclass(frozen=True, slots=True)
class TagView:
    """For one request. Without a tag, each method returns its argument."""

    db: Database
    reach: Reach | None  # None: the caller has no tag
    _is_reached: dict[str, bool] = field(default_factory=dict)  # by uuid

    @classmethod
    def of(cls, db: Database, caller: Caller) -> "TagView":
        return cls(db, caller.reach if caller.rights.tag else None)

    def reached(self, uuids: Collection[str]) -> set[str]:
        """Return the uuids of those instances, operations and snapshots that the caller may know of."""
        if self.reach is None:
            return set(uuids)
        unknown = {uuid for uuid in uuids if uuid not in self._is_reached}
        found = reached.among(self.db, self.reach, unknown)
        self._is_reached.update({uuid: uuid in found for uuid in unknown})
        return {uuid for uuid in uuids if self._is_reached[uuid]}

    def text(self, text: str) -> str:
        if self.reach is None:
            return text
        for figure, replacement in _USE:
            text = figure.sub(replacement, text)
        return _REFERENCE.sub(lambda match: match[0] if self._may_name(match) else HIDDEN, text)

    def instances(self, views: Sequence[InstanceView]) -> list[InstanceView]:
        if self.reach is None:
            return list(views)
        sources = self.reached({view.request["snapshot"] for view in views if view.request.get("snapshot")})
        shown = []
        for view in views:
            changes: dict[str, Any] = {}
            if view.request.get("snapshot") and view.request["snapshot"] not in sources:
                changes["request"] = {name: value for name, value in view.request.items() if name != "snapshot"}
            if view.error:
                changes["error"] = self.text(view.error)
            if view.wait_reason:
                changes["wait_reason"] = self.text(view.wait_reason)
            shown.append(replace(view, **changes) if changes else view)
        return shown

    def operation(self, view: OperationView) -> OperationView:
        if self.reach is None or not (view.error or view.progress):
            return view
        return replace(view, error=view.error and self.text(view.error), progress=self.text(view.progress))

    def condition(self, condition: C) -> C:
        return replace(condition, sentence=self.text(condition.sentence), next_step=self.text(condition.next_step))

    def problem(self, document: Mapping[str, Any]) -> dict[str, Any]:
        shown = {name: value for name, value in document.items() if name not in _LEFT_OUT}
        return shown | {"detail": self.text(document["detail"])}

    def event(self, event: EventView) -> EventView | None:
        """None: it is about another instance. The fields of nodes are left out too, because they count all guests."""
        if self.reach is None:
            return event
        if not all(self._reaches(event.payload[name]) for name in _SUBJECTS if event.payload.get(name)):
            return None
        left_out = set(_LEFT_OUT)
        if event.message == "disks were not deleted":  # the reasons name the domains that use them
            left_out.add("disks")
        for name, names in _ORIGINS.items():
            is_own = name == "snapshot" and event.message in _OF_OWN_SNAPSHOT  # it may be deleted by now
            if event.payload.get(name) and not is_own and not self._reaches(event.payload[name]):
                left_out.update(names)
        listed = redaction.event({"payload": event.payload})["payload"]
        payload = {
            name: value if name in _OWN_IDS else self._texts(value)
            for name, value in listed.items()
            if name not in left_out
        }
        return replace(event, payload=payload)

    def _texts(self, value: Any) -> Any:
        if isinstance(value, dict):
            return {name: self._texts(item) for name, item in value.items()}
        if isinstance(value, list):
            return [self._texts(item) for item in value]
        return self.text(value) if isinstance(value, str) else value

    def _reaches(self, uuid: str) -> bool:
        return bool(self.reached([uuid]))

    def _may_name(self, match: re.Match[str]) -> bool:
        if match["name"] is None:
            return self._reaches(match["named"] or match["bare"])
        assert self.reach is not None
        is_own_namespace = (match["namespace"] or SYSTEM) == self.reach.namespace
        return is_own_namespace and bool(instances.listing(self.db, self.reach, 1, name=match["name"]))

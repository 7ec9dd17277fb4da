"""What the ledger says about a guest's size and settings, against what its domain and its disk have or once had.

The right values come from the hosts alone, and none of fleet's formulas is used to compare them.
"""

import json
from collections import defaultdict
from collections.abc import Mapping

from fleet.model.domains.domain import DomainState
from fleet.model.domains.domain_spec import DomainSpec
from tests.overlap.disks import was_grown_by_hand
from tests.overlap.hosts import Host
from tests.overlap.ledger import Row
from tests.overlap.violation import Violation

DIMENSIONS = ("cpus", "memory_mb", "disk_gb")
AT_REST = """SELECT i.uuid, i.name, i.node_id, i.cpus, i.memory_mb, i.disk_gb, i.next_size,
        c.exclusive_cpus + c.exclusive_memory_mb > 0 AS has_cores_or_pages, c.cpus + c.exclusive_cpus AS charged_cpus,
        c.memory_mb + c.exclusive_memory_mb AS charged_memory_mb,
        CASE WHEN i.request ->> 'pool' IS NOT NULL OR COALESCE(i.disk_move, i.rescue) IS NOT NULL
        THEN i.disk_gb  -- see `data_disks.py`
        ELSE c.disk_gb - (SELECT TOTAL(value ->> 'size_gb') FROM json_each(i.request, '$.data_disks')
            WHERE value ->> 'pool' IS NULL) END AS charged_disk_gb
    FROM instances i JOIN charges c ON c.instance_uuid = i.uuid
    WHERE i.state IN ('running', 'stopped', 'lost')
        AND NOT EXISTS (SELECT 1 FROM operations o WHERE o.instance_uuid = i.uuid AND o.finished_at IS NULL)"""
# A moving charge cannot change. It keeps its surplus until the move has ended and the node has reported the sizes.
RESIZED_WHILE_MOVING = """SELECT i.uuid FROM charges c JOIN instances i ON i.uuid = c.instance_uuid
    JOIN operations o ON o.uuid = c.operation_uuid
    WHERE c.role = 'incoming' AND LENGTH(i.next_size) > 2 AND o.params ->> 'size' IS NULL"""
RESIZE_EVENTS = """SELECT object_id, message, payload FROM events
    WHERE message IN ('instance resized live', 'instance resized for its next start', 'pending resize ended')"""


class Sizes:
    def __init__(self, world) -> None:
        self._world = world
        self._once_true: dict[str, set[tuple[str, int]]] = defaultdict(set)  # dimensions and amounts, by uuid
        self._settings: dict[tuple[str, int], Row] = {}  # the instance's row, by its uuid and revision
        self._frozen: set[str] = set()  # the uuids of `RESIZED_WHILE_MOVING`, until their resize has ended
        self._checked: tuple = ()  # most steps change neither the ledger nor a domain

    def follow_ledger(self) -> None:
        for instance in self._world.db.rows("SELECT uuid, revision, name, protected, request FROM instances"):
            self._settings.setdefault((instance["uuid"], instance["revision"]), instance)

    def check(self) -> None:
        domains = [
            (guest.spec, guest.live, guest.defined, node.host.disk_gb(uuid))
            for node in self._world.nodes.values()
            for uuid, guest in node.host.guests.items()
        ]
        if (self._world.db.writes, domains) == self._checked:
            return
        self._checked = (self._world.db.writes, domains)
        for spec, live, defined, disk_gb in domains:
            for shape in (live, defined):
                self._once_true[spec.uuid].update(zip(DIMENSIONS, (*shape, disk_gb), strict=True))
        self._frozen.update(row["uuid"] for row in self._world.db.rows(RESIZED_WHILE_MOVING))
        for instance in self._world.db.rows(AT_REST):
            host = self._world.node_with(instance["node_id"]).host
            if instance["uuid"] in host.guests and host.disk_gb(instance["uuid"]):
                self._check_at_rest(instance, host)
        for spec, *_ in domains:
            self._check_metadata(spec)

    def check_record(self, what: str, uuid: str, recorded: Mapping[str, int]) -> None:
        """Each amount must be one that the guest has had, while it ran or for its next start."""
        for dimension in DIMENSIONS:
            if (dimension, recorded[dimension]) not in self._once_true[uuid]:
                raise Violation("a recorded size was never true", f"{what} has {dimension} {recorded[dimension]}")

    def check_events(self) -> None:
        for event in self._world.db.rows(RESIZE_EVENTS):
            payload = json.loads(event["payload"])
            for size in (payload.get("current", payload), payload.get("target", payload)):
                self.check_record(f"the event '{event['message']}'", event["object_id"], size)

    def _check_at_rest(self, instance: Row, host: Host) -> None:
        uuid = instance["uuid"]
        guest = host.guests[uuid]
        disk_gb = host.disk_gb(uuid)
        if instance["has_cores_or_pages"] and guest.state is not DomainState.RUNNING:
            return  # its start gives it the size of its charge
        overhead = {"memory_mb": self._world.ctx.configuration().instance_overhead_mb}
        pending = json.loads(instance["next_size"] or "{}")
        if pending:
            self.check_record(f"the pending resize of {instance['name']}", uuid, pending["current"])
        else:
            self._frozen.discard(uuid)
        for dimension, live, defined in zip(DIMENSIONS, (*guest.live, disk_gb), (*guest.defined, disk_gb), strict=True):
            if dimension == "disk_gb" and was_grown_by_hand(host.history(uuid) or ()):
                continue  # only a comparison can notice that, so the settling checks it
            shown = instance[dimension]
            charged = instance[f"charged_{dimension}"] - overhead.get(dimension, 0)
            if pending:
                most = max(live, defined, *(size[dimension] for size in pending.values()))
                # A guest that keeps surplus vCPUs gets only the time of those in its definition.
                used = min(live, defined) if dimension == "cpus" else live
                is_true = used <= shown and (shown <= most or uuid in self._frozen)
            else:
                is_true = shown == live == defined
            if not is_true or charged != shown:
                said = f"{instance['name']} is shown with {dimension} {shown} and charged with {charged}"
                real = f"it has {live}, and {defined} at its next start"
                raise Violation("an instance has a false size", f"{said} (pending: {pending}); {real}")

    def _check_metadata(self, spec: DomainSpec) -> None:
        """A rebuild of the ledger believes the domain's metadata."""
        if ("disk_gb", spec.disk_gb) not in self._once_true[spec.uuid]:
            raise Violation("a recorded size was never true", f"the domain of {spec.name} has {spec.disk_gb} GiB")
        if spec.revision is None:
            return
        instance = self._settings.get((spec.uuid, spec.revision))
        is_true = (
            instance is not None
            and (spec.name, spec.protected) == (instance["name"], instance["protected"])
            and spec.request.items() <= json.loads(instance["request"]).items()
        )
        if not is_true:
            raise Violation("a domain records a setting that was never true", str(spec.record))

"""Guests that leave a live node, in the kill matrix. Two nodes have no majority, so the test starts the task."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from fleet.ledger.nodes import node_registry
from fleet.ledger.records import operations
from fleet.ledger.records.task_state import tasks
from fleet.model.tasks.task import MoveState, Task
from fleet.services.tasks import leave_network, leave_storage, steps
from tests.faults.cluster import DESTINATION, SOURCE
from tests.faults.scenarios import Scenario


class Leave(Scenario):
    home = DESTINATION

    def start_task(self, preview: Any, **lost: str) -> Task:
        context = self.rig.context
        self.cluster.publish(SOURCE, **lost)
        context.views.refresh()
        planned = preview(context, node_registry.get(self.rig.db, SOURCE), [self.rig.instance(self.uuid)])
        assert [move.state for move in planned.moves] == [MoveState.PLANNED], planned
        return steps.start(context, replace(planned, by="test"))

    def resume(self) -> None:
        def has_ended() -> bool:
            self.cluster.sweep()
            return not tasks.activity(self.rig.db)

        self.cluster.wait(has_ended, "the task ends")
        self.cluster.publish(SOURCE)


class LeaveStorage(Leave):
    storage = "nfs"

    def begin(self) -> None:
        self.start_task(leave_storage.preview, storage_offline="the storage does not answer")

    def check(self, *, done: bool) -> None:
        super().check(done=done)
        work = operations.listing(self.rig.db, 20, instance=self.uuid)
        assert {one.node for one in work if one.kind in {"start", "evacuate"}} == {DESTINATION}, work


class LeaveNetwork(Leave):
    def begin(self) -> None:
        self.start_task(leave_network.preview, offline_networks="default")

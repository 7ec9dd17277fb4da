"""The worker's last step of a create or a delete, without a hypervisor."""

from unittest.mock import Mock

from fleet.hypervisor.contract import GuestInfo
from fleet.ledger.db.database import Database
from fleet.ledger.records.operations import LeasedOperation
from fleet.model.lifecycle import OperationKind
from fleet.services.worker import work
from fleet.services.worker.attempt import Heartbeat, OperationAttempt, WorkerContext, WorkResult


def settle(db: Database, leased: LeasedOperation) -> bool:
    driver = Mock(guest=lambda _uuid: GuestInfo())
    worker = WorkerContext(Mock(database=db), lambda _node: driver, Heartbeat(db), leased.owner)
    step = work._delete if leased.kind is OperationKind.DELETE else work._settle_create
    return step(OperationAttempt(worker, leased)) is WorkResult.DONE

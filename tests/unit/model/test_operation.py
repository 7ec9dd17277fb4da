"""What an operation says about itself."""

import pytest

from fleet.model.lifecycle import OperationKind
from fleet.model.operation import StoredOperation
from fleet.model.waits import DiskWait, wait_cause


@pytest.mark.parametrize(
    ("waits_for", "error", "expected"),
    [
        ("storage", "in other words", DiskWait.STORAGE),
        ("storage", "waits for the lock on its disk: held", DiskWait.STORAGE),
        (None, "waits for the lock on its disk: held", DiskWait.LOCK),
        (None, "waits for its node's storage: pool fast is offline", DiskWait.STORAGE),
        (None, "waits because the ledger was restored: node n1 has not said", DiskWait.SURVEY),
        (None, "waits for other migrations from its node", None),
        (None, None, None),
    ],
)
def test_only_a_row_without_a_cause_is_judged_by_its_text(
    waits_for: str | None, error: str | None, expected: DiskWait | None
) -> None:
    assert wait_cause(waits_for, error) == expected


@pytest.mark.parametrize(
    ("kind", "unconfirmed", "expected"), [(OperationKind.MIGRATE, 7, 7), (OperationKind.REPAIR_DISKS, ["data"], None)]
)
def test_the_disks_of_a_repair_are_no_source_although_they_share_its_key(
    kind: OperationKind, unconfirmed: object, expected: int | None
) -> None:
    operation = StoredOperation(
        uuid="operation",
        kind=kind,
        instance_uuid="instance",
        namespace="shop",
        node_id=1,
        node="n1",
        step="",
        attempts=1,
        attempts_max=3,
        deadline_at=None,
        params={"unconfirmed": unconfirmed},
    )
    assert operation.unconfirmed_source_id == expected

"""What an operation says about itself."""

import pytest

from fleet.model.access.actor import FLEET
from fleet.model.lifecycle import OperationKind
from fleet.model.operations.operation import StoredOperation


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
        requested_by=FLEET,
    )
    assert operation.unconfirmed_source_id == expected
